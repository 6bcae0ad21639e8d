/* Models the take-over of a log and the change of its replica set (docs/internals/replication.md).
 *
 * A request and its answer are one step, but the leader acts on answers in later steps, when they may be out of date.
 * A lost message is a step that is never taken. A record is the number of the generation that wrote it.
 *
 * Bounds: BROKERS, GENERATIONS, RECORDS, POWER_CUTS (0 or 1, which includes restored disks).
 * With 4 brokers, broker 3 replaces broker 2. With 2 brokers, the set shrinks to broker 0.
 * Each TWIN_ flag breaks one rule, and must make an assertion fail.
 */

#if BROKERS == 2
#define FIRST_SET 3
#define NEXT_SET 1
#else
#define FIRST_SET 7
#define NEXT_SET 11
#endif
#define IN(set, b) (((set) >> (b)) & 1)
#define COUNT(set) (IN(set, 0) + IN(set, 1) + IN(set, 2) + IN(set, 3))
#define MAJORITY(voters, set) (2 * COUNT((voters) & (set)) > COUNT(set))

#define FOLLOWER 0
#define FENCING 1
#define FETCHING 2
#define LEADING 3

typedef Disk {
    byte promised;
    byte end;
    byte log[RECORDS];
    byte flushed;
    bool dirty;
    bool forgot
}

typedef Memory {
    byte role;
    byte offered_end;
    byte replicas;
    byte joining;
    byte answered;
    byte trusted;
    byte best_tip;
    byte source;
    byte start_end;
    byte mark;
    bool joint;
    byte holders[RECORDS]
}

Disk disk[BROKERS];
Memory mem[BROKERS];

/* The control plane. */
byte generation, leader, joining, seat_request;
byte replicas = FIRST_SET;

/* What clients were told, and which generations have started. */
byte committed[RECORDS];
byte started, power_cuts;
hidden byte k;

#define me _pid
#define my mem[me]
#define MINE disk[me].promised

#ifdef TWIN_LONGEST_LOG
#define TIP(b) disk[b].end
#else
#define TIP(b) (disk[b].end == 0 -> 0 : disk[b].log[disk[b].end - 1] * 16 + disk[b].end)
#endif

#ifdef TWIN_TRUSTS_FORGETFUL
#define IS_FENCED MAJORITY(my.answered, my.replicas)
#else
#define IS_FENCED (MAJORITY(my.trusted, my.replicas) || my.answered == my.replicas)
#endif

#ifdef TWIN_IGNORES_PROMISE
#define FOLLOWS(b) (disk[b].promised >= MINE && mem[b].role == FOLLOWER)
#else
#define FOLLOWS(b) (disk[b].promised == MINE)
#endif

#ifdef TWIN_REUSES_GENERATION
#define IS_UNUSED (generation >= MINE)
#else
#define IS_UNUSED (generation > MINE)
#endif

#ifdef TWIN_SOURCE_SHRANK
#define WANTED_TIP TIP(my.source)
#else
#define WANTED_TIP my.best_tip
#endif

#ifdef TWIN_RECOVERS_AT_MARK
#define RECOVERED_AT(b) my.mark
#else
#define RECOVERED_AT(b) mem[b].offered_end
#endif

#ifdef TWIN_COUNTS_OLD_RECORDS
#define NEXT_MARK (my.mark + 1)
#else
#define NEXT_MARK (my.mark < my.start_end -> my.start_end : my.mark + 1)
#endif

#if defined(TWIN_OLD_SET_ONLY)
#define IS_HELD(by) MAJORITY(by, my.replicas)
#elif defined(TWIN_NEW_SET_ONLY)
#define IS_HELD(by) MAJORITY(by, (my.joint -> my.joining : my.replicas))
#else
#define IS_HELD(by) (MAJORITY(by, my.replicas) && (!my.joint || MAJORITY(by, my.joining)))
#endif

/* A member of both sets may be passed over, because it is silent. The newcomer may not. */
#if defined(TWIN_SEATS_EARLY)
#define IS_SEATED true
#elif defined(TWIN_SEATS_WITHOUT_NEWCOMER)
#define IS_SEATED MAJORITY(my.holders[my.mark - 1], my.joining)
#else
#define IS_SEATED (MAJORITY(my.holders[my.mark - 1], my.joining) && IN(my.holders[my.start_end - 1], 3))
#endif

/* The other twins must be caught by a lost record, not by this check. */
#if defined(TWIN_NONE) || defined(TWIN_SEATS_WITHOUT_NEWCOMER)
#define IS_REPLACED (disk[3].forgot || disk[3].log[0] == committed[0])
#else
#define IS_REPLACED true
#endif

#ifdef TWIN_FORGETFUL_GOES_ON_ALONE
#define MAY_GO_ON_ALONE true
#else
#define MAY_GO_ON_ALONE (!disk[me].forgot)
#endif

#ifdef TWIN_WRITES_WHILE_CLEAN
#define DIRTY false
#else
#define DIRTY (POWER_CUTS > 0)
#endif

#ifdef TWIN_CLEAN_BEFORE_FLUSH
#define MAY_BE_CLEAN true
#else
#define MAY_BE_CLEAN (disk[me].flushed == disk[me].end)
#endif

#ifdef TWIN_MISSES_RESTORE
#define RECOGNISES_RESTORE false
#else
#define RECOGNISES_RESTORE true
#endif

#ifdef TWIN_SEATS_LATE
#define MAY_SEAT (seat_request > 0)
#else
#define MAY_SEAT (seat_request == generation)
#endif

/* A restart, a step down and a new promise all clear what is in memory. */
inline reset(b) {
    for (k : 0 .. RECORDS - 1) { mem[b].holders[k] = 0 }
    mem[b].role = FOLLOWER; mem[b].offered_end = 0; mem[b].replicas = 0; mem[b].joining = 0;
    mem[b].answered = 0; mem[b].trusted = 0; mem[b].best_tip = 0; mem[b].source = 0;
    mem[b].start_end = 0; mem[b].mark = 0; mem[b].joint = false
}

inline drop_last(b) {
    disk[b].end--;
    disk[b].log[disk[b].end] = 0;
    disk[b].flushed = (disk[b].flushed > disk[b].end -> disk[b].end : disk[b].flushed)
}

#define HAS_FORK(b, from) (disk[b].end > 0 && disk[b].log[disk[b].end - 1] != disk[from].log[disk[b].end - 1])

/* Cuts the receiver's fork if it has one, and otherwise copies one record. */
inline transfer(from, b) {
    if
    :: HAS_FORK(b, from) ->
        do
        :: HAS_FORK(b, from) -> drop_last(b)
        :: else -> break
        od
    :: !HAS_FORK(b, from) && disk[b].end < disk[from].end ->
        disk[b].dirty = DIRTY && power_cuts < POWER_CUTS;
        disk[b].log[disk[b].end] = disk[from].log[disk[b].end];
        disk[b].end++
    :: else
    fi;
    skip
}

inline note_answer(b) {
    my.answered = my.answered | (1 << b);
    my.trusted = my.trusted | ((1 - disk[b].forgot) << b);
    if
    :: TIP(b) > my.best_tip -> my.best_tip = TIP(b); my.source = b
    :: else
    fi
}

inline append() {
    disk[me].dirty = DIRTY && power_cuts < POWER_CUTS;
    disk[me].log[disk[me].end] = MINE;
    for (k : 0 .. disk[me].end) { my.holders[k] = my.holders[k] | (1 << me) }
    disk[me].end++
}

inline talk_to(b) {
    if
    :: d_step { /* Fence. */
        my.role != FOLLOWER && IN(my.replicas | my.joining, b) && disk[b].promised < MINE ->
        reset(b);
        disk[b].promised = MINE;
        if
        :: my.role == FENCING && IN(my.replicas, b) -> note_answer(b)
        :: else
        fi
    }
    :: d_step { /* Ship. */
        my.role == LEADING && b != me && FOLLOWS(b) ->
        mem[b].offered_end = (mem[b].offered_end == 0 -> disk[me].end : mem[b].offered_end);
        transfer(me, b);
        for (k : 1 .. disk[b].end) { my.holders[k - 1] = my.holders[k - 1] | (1 << b) }
        disk[b].forgot = disk[b].forgot && disk[b].end < RECOVERED_AT(b)
    }
    fi
}

inline assign(next_set) {
    generation++;
    leader = me;
    joining = next_set
}

active [BROKERS] proctype broker() {
    do
    /* The control plane names this broker, and may open, keep or give up a change. */
    :: d_step { generation < GENERATIONS && IN(replicas, me) -> assign(0) }
#if BROKERS != 3
    :: d_step { generation < GENERATIONS && replicas == FIRST_SET && IN(replicas & NEXT_SET, me) -> assign(NEXT_SET) }
    :: d_step { leader == me && joining != 0 && MAY_SEAT -> replicas = joining; joining = 0; seat_request = 0 }
#endif
#if BROKERS == 2
    :: d_step { my.role == FENCING && my.joining != 0 && MAY_GO_ON_ALONE -> seat_request = MINE }
#endif
#if BROKERS == 4
    :: d_step { my.mark > 0 && my.joining != 0 -> my.joint = true }
    :: d_step { /* The copy of broker 2 is deleted after this, so its replacement must hold the log. */
        my.joint && IS_SEATED ->
        assert(IS_REPLACED);
        seat_request = MINE
    }
    :: d_step { my.joint && MINE == generation && joining == 0 -> my.replicas = replicas; my.joining = 0; my.joint = false }
    :: talk_to(3)
#endif
    :: talk_to(0)
    :: talk_to(1)
#if BROKERS > 2
    :: talk_to(2)
#endif
    :: d_step {
        generation > 0 && leader == me && IS_UNUSED ->
        reset(me);
        MINE = generation;
        my.role = FENCING; my.replicas = replicas; my.joining = joining; my.source = me;
        note_answer(me)
    }
    :: d_step { my.role == FENCING && IS_FENCED -> my.role = FETCHING; my.answered = 0; my.trusted = 0 }
    :: d_step {
        my.role == FETCHING && disk[my.source].promised == MINE && TIP(my.source) == WANTED_TIP ->
        transfer(my.source, me)
    }
    :: d_step { /* Start. */
        my.role == FETCHING && TIP(me) >= WANTED_TIP && disk[me].end < RECORDS ->
        assert(!IN(started, MINE));
        started = started | (1 << MINE);
        disk[me].forgot = false;
        append();
        my.role = LEADING; my.start_end = disk[me].end; my.best_tip = 0; my.source = 0
    }
    :: d_step { my.role == LEADING && my.mark >= my.start_end && disk[me].end < RECORDS -> append() }
    :: d_step { /* Commit. A record that was lost shows as a second record at its offset. */
        my.role == LEADING && NEXT_MARK <= disk[me].end && IS_HELD(my.holders[NEXT_MARK - 1]) ->
        my.mark = NEXT_MARK;
        for (k : 0 .. my.mark - 1) {
            assert(committed[k] == 0 || committed[k] == disk[me].log[k]);
            committed[k] = disk[me].log[k]
        }
        skip
    }
    :: d_step { reset(me) }
    :: d_step { power_cuts < POWER_CUTS && disk[me].flushed < disk[me].end -> disk[me].flushed = disk[me].end }
    :: d_step { power_cuts < POWER_CUTS && disk[me].dirty && MAY_BE_CLEAN -> disk[me].dirty = false }
    :: atomic { /* A single copy cannot survive a loss, so none happens once it was chosen. */
        power_cuts < POWER_CUTS && (BROKERS > 2 || (seat_request == 0 && replicas == FIRST_SET)) ->
        d_step { power_cuts++; reset(me) }
        if
        :: disk[me].forgot = disk[me].dirty /* The power is cut. */
        :: disk[me].forgot = RECOGNISES_RESTORE; disk[me].flushed = 0 /* The disk is restored from an older copy. */
        fi;
        do
        :: disk[me].end > disk[me].flushed -> drop_last(me)
        :: break
        od;
        /* These matter only before the cut. */
        d_step { for (k : 0 .. BROKERS - 1) { disk[k].flushed = 0; disk[k].dirty = false }; skip }
    }
    od
}
