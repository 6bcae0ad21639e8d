/* Models a take-over whose generation starts in the saved history, without a start record.
 * It has the same abstraction as replication.pml: a request and its answer are one step,
 * the leader acts on answers later, and a lost message is a step that is never taken. A record is the number of the
 * generation that wrote it.
 *
 * Unlike there, the history is state of its own. Cutting the log, saving the history and writing a record are separate
 * steps, so a crash can fall between any two. Forks are found from the histories, as in History::fork.
 *
 * Bounds: BROKERS (3, or 4 where broker 3 replaces broker 2), GENERATIONS (at most 4), RECORDS, POWER_CUTS (0 or 1).
 * MIXED:   each leader chooses freely between a start record and a bare start.
 * READERS: checks the positions of readers.
 * PRUNES:  a leader forgets every generation before the newest one that holds a client's record.
 * LOSSES:  a leader may take over and commit alone. Records may then be lost, but readers must be told.
 * Each TWIN_ flag breaks one rule, and must make an assertion fail.
 */

#define FIRST_SET 7
#define NEXT_SET 11
#define IN(set, b) (((set) >> (b)) & 1)
#define COUNT(set) (IN(set, 0) + IN(set, 1) + IN(set, 2) + IN(set, 3))
#define MAJORITY(voters, set) (2 * COUNT((voters) & (set)) > COUNT(set))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define NOWHERE 99

#define FOLLOWER 0
#define FENCING 1
#define FETCHING 2
#define LEADING 3

typedef Disk {
    byte promised;
    byte end;
    byte log[RECORDS];
    byte first[GENERATIONS + 1]; /* The history: one more than each generation's first offset, or 0 if it is not listed. */
    byte bare;                   /* The listed generations that have no start record. */
    byte tip;                    /* Derived from the above. */
#ifdef TWIN_ACKS_BEFORE_FLUSH
    byte flushed_first[GENERATIONS + 1];
    byte flushed_bare;
#endif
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
    bool serving;
    bool joint;
    byte holders[RECORDS + 1] /* Who has saved this leader's history, and holds its log up to each offset. */
}

Disk disk[BROKERS];
Memory mem[BROKERS];

/* The control plane. */
byte generation, joining, seat_request;
byte replicas = FIRST_SET;

/* What clients were told. */
byte committed[RECORDS];
byte power_cuts;
#ifdef READERS
byte served;
byte seen[(GENERATIONS + 1) * RECORDS];
#endif
hidden byte k, g, keep, next_here, next_there, same;

#define me _pid
#define my mem[me]
#define MINE disk[me].promised
#define START(b, g) (disk[b].first[g] - 1)

/* The rule under test: whether a listed generation can be a replica's last one. */
#if defined(TWIN_NEEDS_A_RECORD)
#define COUNTS(b, g) (START(b, g) < disk[b].end)
#elif defined(TWIN_HISTORY_ALONE)
#define COUNTS(b, g) true
#elif defined(TWIN_RULE_BY_FINALIZE) /* Broker 1 has not heard of the feature yet. */
#define COUNTS(b, g) (START(b, g) < disk[b].end || (START(b, g) == disk[b].end && b != 1))
#else
#define COUNTS(b, g) (START(b, g) < disk[b].end || (START(b, g) == disk[b].end && IN(disk[b].bare, g)))
#endif

#ifdef TWIN_TRUSTS_FORGETFUL
#define IS_FENCED MAJORITY(my.answered, my.replicas)
#else
#define IS_FENCED (MAJORITY(my.trusted, my.replicas) || my.answered == my.replicas)
#endif

#ifdef TWIN_SILENCE_IS_ZERO /* Sender::matched begins at offset zero. */
#define HOLDERS(end) ((end) == 0 -> 15 : my.holders[end])
#else
#define HOLDERS(end) my.holders[end]
#endif

#ifdef TWIN_PRUNES_TO_EMPTY
#define HAS_DATA(g) true
#else
#define HAS_DATA(g) (next_here - START(me, g) > 1 - IN(disk[me].bare, g))
#endif

#ifdef TWIN_SERVES_ON_HISTORY
#define NEXT_HOLDERS (my.serving -> HOLDERS(NEXT_MARK) : my.holders[0])
#else
#define NEXT_HOLDERS HOLDERS(NEXT_MARK)
#endif

#define NEXT_MARK (my.serving -> my.mark + 1 : my.start_end)
#define IS_HELD(by) (MAJORITY(by, my.replicas) && (!my.joint || MAJORITY(by, my.joining)))
#define DIRTY (power_cuts < POWER_CUTS)

/* Brokers are interchangeable until they are first named. */
#if BROKERS == 3
#define MAY_LEAD (generation < GENERATIONS && me <= generation)
#else
#define MAY_LEAD (generation < GENERATIONS && IN(replicas, me) && (generation > 0 || me != 1))
#endif

inline find_tip(b) {
    disk[b].tip = disk[b].end;
    for (g : 1 .. GENERATIONS) {
        disk[b].tip = (disk[b].first[g] > 0 && COUNTS(b, g) -> g * 16 + disk[b].end : disk[b].tip)
    }
    skip
}

inline reset(b) {
    for (k : 0 .. RECORDS) { mem[b].holders[k] = 0 }
    mem[b].role = FOLLOWER; mem[b].offered_end = 0; mem[b].replicas = 0; mem[b].joining = 0;
    mem[b].answered = 0; mem[b].trusted = 0; mem[b].best_tip = 0; mem[b].source = 0;
    mem[b].start_end = 0; mem[b].mark = 0; mem[b].serving = false; mem[b].joint = false
}

inline cut(b, to) {
    disk[b].end = to;
    for (k : disk[b].end .. RECORDS - 1) { disk[b].log[k] = 0 }
    disk[b].flushed = MIN(disk[b].flushed, disk[b].end)
}

inline flush_history(b) {
#ifdef TWIN_ACKS_BEFORE_FLUSH
    for (g : 1 .. GENERATIONS) { disk[b].flushed_first[g] = disk[b].first[g] }
    disk[b].flushed_bare = disk[b].bare;
#endif
    skip
}

inline adopt(from, b) {
    for (g : 1 .. GENERATIONS) { disk[b].first[g] = disk[from].first[g] }
    disk[b].bare = disk[from].bare;
    same = true
}

/* Takes one step: cuts the fork, or else saves the history, or else copies a record. Sets `same` if the receiver then
 * has the sender's history and a prefix of its log. */
inline transfer(from, b) {
    keep = 0; next_here = NOWHERE; next_there = NOWHERE; same = disk[b].bare == disk[from].bare;
    for (k : 0 .. GENERATIONS - 1) {
        g = GENERATIONS - k;
        same = same && disk[b].first[g] == disk[from].first[g];
        if
        :: keep == 0 && disk[b].first[g] > 0 && disk[b].first[g] == disk[from].first[g] ->
            keep = 1 + MIN(next_here, next_there)
        :: else
        fi;
        next_here = (disk[b].first[g] > 0 -> START(b, g) : next_here);
        next_there = (disk[from].first[g] > 0 -> START(from, g) : next_there)
    }
    keep = (keep > 0 -> keep - 1 : 0);
    keep = MIN(keep, disk[from].end);
    if
#ifdef TWIN_SAVES_BEFORE_CUT
    :: !same -> adopt(from, b); same = keep >= disk[b].end
    :: same && keep < disk[b].end -> cut(b, keep); same = false
#else
    :: keep < disk[b].end -> cut(b, keep); same = false
    :: keep >= disk[b].end && !same -> adopt(from, b)
#endif
    :: keep >= disk[b].end && same && disk[b].end < disk[from].end ->
        disk[b].dirty = DIRTY;
        disk[b].log[disk[b].end] = disk[from].log[disk[b].end];
        disk[b].end++
    :: else
    fi;
    find_tip(b)
}

inline note_answer(b) {
    my.answered = my.answered | (1 << b);
    my.trusted = my.trusted | ((1 - disk[b].forgot) << b);
    if
    :: disk[b].tip > my.best_tip -> my.best_tip = disk[b].tip; my.source = b
    :: else
    fi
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
        my.role == LEADING && b != me && disk[b].promised == MINE ->
        mem[b].offered_end = (mem[b].offered_end == 0 && disk[b].forgot -> disk[me].end + 1 : mem[b].offered_end);
        transfer(me, b);
        if
        :: same ->
            for (k : 0 .. disk[b].end) { my.holders[k] = my.holders[k] | (1 << b) }
            disk[b].forgot = disk[b].forgot && disk[b].end + 1 < mem[b].offered_end;
            mem[b].offered_end = (disk[b].forgot -> mem[b].offered_end : 0)
        :: else
        fi
    }
    fi
}

inline take_over(set, next_set) {
    generation++;
    joining = next_set;
    seat_request = 0;
    reset(me);
    MINE = generation;
    my.role = FENCING; my.replicas = set; my.joining = next_set; my.source = me;
    note_answer(me)
}

/* Saves the new history. Entries beyond the end are moved down to it, and no longer count on their own. */
inline start(is_bare) {
    for (g : 1 .. GENERATIONS) {
        if
#ifdef TWIN_DROPS_EMPTY
        :: disk[me].first[g] > disk[me].end -> disk[me].first[g] = 0; disk[me].bare = disk[me].bare & ~(1 << g)
#else
        :: disk[me].first[g] > disk[me].end + 1 ->
            disk[me].first[g] = disk[me].end + 1; disk[me].bare = disk[me].bare & ~(1 << g)
#endif
        :: else
        fi
    }
    disk[me].first[MINE] = disk[me].end + 1;
    disk[me].bare = disk[me].bare | (is_bare << MINE);
    disk[me].forgot = false;
#ifdef PRUNES
    next_here = disk[me].end; keep = false;
    for (k : 1 .. MINE - 1) {
        g = MINE - k;
        if
        :: disk[me].first[g] > 0 && keep -> disk[me].first[g] = 0; disk[me].bare = disk[me].bare & ~(1 << g)
        :: disk[me].first[g] > 0 && !keep -> keep = HAS_DATA(g); next_here = START(me, g)
        :: else
        fi
    }
#endif
    flush_history(me);
    find_tip(me);
    for (k : 0 .. disk[me].end) { my.holders[k] = 1 << me }
    my.role = LEADING; my.start_end = disk[me].end + 1 - is_bare; my.best_tip = 0; my.source = 0
}

/* A reader of generation g resumes no later than `keep`: the next entry's first offset, or 0 if g is not listed. */
inline check_readers() {
#ifdef READERS
    served = served | (1 << MINE);
    for (k : 1 .. my.mark) { seen[MINE * RECORDS + k - 1] = disk[me].log[k - 1] }
    next_here = START(me, MINE);
    g = MINE - 1;
    do
    :: g > 0 ->
        keep = (disk[me].first[g] > 0 -> next_here : 0);
#ifdef TWIN_BATCHES_ALONE /* All that is known about a generation that is older than the history. */
        keep = 0;
        for (k : 1 .. disk[me].end) { keep = (disk[me].log[k - 1] <= g -> k : keep) }
#endif
#ifndef LOSSES
        assert(!IN(served, g) || disk[me].first[g] > 0);
#endif
        for (k : 0 .. RECORDS - 1) {
            assert(seen[g * RECORDS + k] == 0 || k >= keep || seen[g * RECORDS + k] == disk[me].log[k]);
#ifndef LOSSES
            assert(seen[g * RECORDS + k] == 0 || k < keep);
#endif
        }
        next_here = (disk[me].first[g] > 0 -> START(me, g) : next_here);
        g--
    :: else -> break
    od;
#endif
    skip
}

active [BROKERS] proctype broker() {
    do
    :: d_step { MAY_LEAD -> take_over(replicas, 0) }
#ifdef LOSSES
    :: d_step { MAY_LEAD -> take_over((1 << me), 0) }
#endif
#if BROKERS == 4
    :: d_step { MAY_LEAD && replicas == FIRST_SET && IN(NEXT_SET, me) -> take_over(replicas, NEXT_SET) }
    :: d_step { me == 0 && joining != 0 && seat_request == generation -> replicas = joining; joining = 0; seat_request = 0 }
    :: d_step { my.serving && my.joining != 0 -> my.joint = true }
    :: d_step { /* The copy of broker 2 is deleted after this, so its replacement must have joined the log. */
        my.joint && MAJORITY(HOLDERS(my.mark), my.joining) && IN(HOLDERS(my.start_end), 3) ->
        assert(disk[3].forgot || disk[3].tip >= MINE * 16 || disk[3].promised > MINE);
        seat_request = (MINE == generation -> MINE : seat_request)
    }
    :: d_step { my.joint && MINE == generation && joining == 0 -> my.replicas = replicas; my.joining = 0; my.joint = false }
    :: talk_to(3)
#endif
    :: talk_to(0)
    :: talk_to(1)
    :: talk_to(2)
    :: d_step { my.role == FENCING && IS_FENCED -> my.role = FETCHING; my.answered = 0; my.trusted = 0 }
    :: d_step {
        my.role == FETCHING && my.source != me && disk[my.source].promised == MINE && disk[my.source].tip == my.best_tip ->
        transfer(my.source, me)
    }
    :: d_step { my.role == FETCHING && disk[me].tip >= my.best_tip -> start(1) }
#ifdef MIXED
    :: d_step { my.role == FETCHING && disk[me].tip >= my.best_tip && disk[me].end < RECORDS -> start(0) }
#endif
    :: d_step { /* Appends a client's record, or the start record. */
        my.role == LEADING && (my.serving || disk[me].end < my.start_end) && disk[me].end < RECORDS ->
        disk[me].dirty = DIRTY;
        disk[me].log[disk[me].end] = MINE;
        disk[me].end++;
        my.holders[disk[me].end] = 1 << me;
        find_tip(me)
    }
    :: d_step { /* Commit. A record that was lost shows as a second record at its offset. */
        my.role == LEADING && NEXT_MARK <= disk[me].end && IS_HELD(NEXT_HOLDERS) ->
        my.mark = NEXT_MARK;
        my.serving = true;
#ifndef LOSSES
        for (k : 1 .. my.mark) {
            assert(committed[k - 1] == 0 || committed[k - 1] == disk[me].log[k - 1]);
            committed[k - 1] = disk[me].log[k - 1]
        }
#endif
        check_readers()
    }
    :: d_step { /* The process is killed. */
        reset(me);
#ifdef TWIN_ACKS_BEFORE_FLUSH
        for (g : 1 .. GENERATIONS) { disk[me].first[g] = disk[me].flushed_first[g] }
        disk[me].bare = disk[me].flushed_bare;
        find_tip(me)
#endif
    }
#ifdef TWIN_ACKS_BEFORE_FLUSH
    :: d_step { flush_history(me) }
#endif
#if POWER_CUTS > 0
    :: d_step { DIRTY && disk[me].dirty -> disk[me].flushed = disk[me].end; disk[me].dirty = false }
    :: atomic {
        power_cuts < POWER_CUTS ->
        d_step { power_cuts++; reset(me) }
        if
        :: disk[me].forgot = disk[me].dirty /* The power is cut. The history survives. */
        :: disk[me].forgot = true; disk[me].flushed = 0 /* The log alone is restored from an older copy. */
        :: d_step { /* The log and its history are restored from before the first generation. */
            disk[me].forgot = true; cut(me, 0); disk[me].bare = 0;
            for (g : 1 .. GENERATIONS) { disk[me].first[g] = 0 }
            skip
        }
        fi;
        do
        :: d_step { disk[me].end > disk[me].flushed -> cut(me, disk[me].end - 1) }
        :: break
        od;
        d_step { find_tip(me); for (k : 0 .. BROKERS - 1) { disk[k].flushed = 0; disk[k].dirty = false }; skip }
    }
#endif
    od
}
