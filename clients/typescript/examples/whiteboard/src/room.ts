/** One board over one client: snapshot, then the log from there; edits of this page; numbers from the counter. */
import { FelixClient, asyncDispose, text } from "../../../src/index.js";
import type { Event } from "../../../src/index.js";
import { Board } from "./board.js";
import type { Change } from "./board.js";
import { isDraw, readEdit } from "./edits.js";
import type { Draw, Edit, Intent } from "./edits.js";
import { Outbox } from "./outbox.js";
import { dropSnapshot, loadSnapshot, snapshotOffset, storeSnapshot } from "./snapshot.js";

/** Names of the scope, as the gateway's scope file has them. */
export const ALIAS = { edits: "edits", cursors: "cursors", presence: "presence", snapshot: "snapshot", counter: "seq" } as const;
const COUNTER_KEY = "edits";
/** Numbers taken from the counter at once, so that drawing does not wait for it. */
const NUMBERS = 16;
/** Edits after the last snapshot before a page writes another one, and how long it waits for somebody else to. */
const SNAPSHOT_EDITS = 200;
const SNAPSHOT_WAIT_MS = 4_000;

export interface RoomEvents {
  /** The board is another one: draw it all. */
  board(board: Board): void;
  change(change: Change, edit: Edit): void;
  /** One of this page's edits is on its way (1), or came back or was given up (-1). */
  pending(edit: Edit, sign: 1 | -1): void;
  /** The outbox gained an edit or became empty. */
  unsent(): void;
  status(): void;
  failed(message: string): void;
}

export function randomId(length = 12): string {
  const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
  return Array.from(crypto.getRandomValues(new Uint8Array(length)), (byte) => letters[byte & 63]).join("");
}

function parse(event: Event): Edit | null {
  try {
    return readEdit(JSON.parse(text(event.bytes)));
  } catch {
    return null;
  }
}

export class Room {
  board = new Board();
  /** Whether the board has been read to where the log was when we joined. */
  loaded = false;
  readonly outbox: Outbox;
  readonly #undo: string[][] = [];
  readonly #redo: string[][] = [];
  readonly #ending = new AbortController();
  #reading = new AbortController();
  #numbers: number[] = [];
  #asking = false;
  #target = 0;
  #writing = false;
  #snapshotAt = 0;

  constructor(
    readonly client: FelixClient,
    private readonly events: RoomEvents,
  ) {
    this.outbox = new Outbox(client, ALIAS.edits, (edit, error) => {
      this.#settled(edit);
      this.events.failed(`That edit was refused: ${error.message}`);
    });
    client.on("state", () => this.events.status(), { signal: this.#ending.signal });
    client.on("trimmed", () => void this.#reload(), { signal: this.#ending.signal });
    client.on("resynced", ({ stream, to }) => {
      if (stream === ALIAS.edits && to !== null) this.#target = Math.max(this.#target, to);
    }, { signal: this.#ending.signal });
    client.on("reset", () => this.#reset(), { signal: this.#ending.signal });
    void this.#start("snapshot");
  }

  /** The principal, or a word for it before the first connection. */
  get me(): string {
    return this.client.principal ?? "me";
  }

  get catchingUp(): boolean {
    return !this.loaded || this.board.next < this.#target;
  }

  get canUndo(): boolean {
    return this.#undo.length > 0;
  }

  get canRedo(): boolean {
    return this.#redo.length > 0;
  }

  /** Publishes edits as one step of undo, and shows them at once. */
  do(...intents: Intent[]): void {
    const ids = intents.flatMap((intent) => this.#send(intent)?.id ?? []);
    if (ids.length === 0) return;
    this.#undo.push(ids);
    this.#redo.length = 0;
  }

  /** Edits of an earlier visit that may not have been sent. One that was counts once. */
  resume(edits: readonly Edit[]): void {
    for (const edit of edits) {
      this.outbox.add(edit);
      this.events.pending(edit, 1);
    }
  }

  undo(): void {
    const step = this.#undo.pop();
    if (step === undefined) return;
    this.#redo.push(step);
    for (const target of step) this.#send({ kind: "undo", id: randomId(), target });
  }

  redo(): void {
    const step = this.#redo.pop();
    if (step === undefined) return;
    this.#undo.push(step);
    for (const target of step) this.#send({ kind: "redo", id: randomId(), target });
  }

  /** Drawings of this page that the log has not confirmed. */
  get sketches(): readonly Draw[] {
    const hidden = new Set(this.outbox.pending.flatMap((edit) => (edit.kind === "undo" ? [edit.target] : [])));
    return this.outbox.pending.filter((edit): edit is Draw => isDraw(edit) && !hidden.has(edit.id));
  }

  /** Forgets the board and everything of the person. */
  close(): void {
    this.#ending.abort(new Error("the board was left"));
    this.#reading.abort();
    this.outbox.forget();
    void this.client[asyncDispose]();
  }

  #send(intent: Intent): Edit | null {
    if (this.outbox.full) {
      this.events.failed("Too many edits are waiting to be sent. You can draw again when the connection is back.");
      return null;
    }
    const edit = { ...intent, by: this.me, n: this.#number() } as Edit;
    this.outbox.add(edit);
    this.events.pending(edit, 1);
    this.events.unsent();
    return edit;
  }

  #settled(edit: Edit): void {
    this.events.pending(edit, -1);
    if (this.outbox.pending.length === 0) this.events.unsent();
  }

  #number(): number {
    if (this.#numbers.length <= NUMBERS / 4) void this.#takeNumbers();
    return this.#numbers.shift() ?? 0;
  }

  async #takeNumbers(): Promise<void> {
    if (this.client.state !== "connected" || this.#asking) return;
    this.#asking = true;
    try {
      const last = await this.client.counter(ALIAS.counter).add(COUNTER_KEY, NUMBERS, { signal: this.#ending.signal });
      this.#numbers.push(...Array.from({ length: NUMBERS }, (_, at) => last - NUMBERS + 1 + at));
    } catch {
      // An edit without a number is as good; the numbers are for people.
    } finally {
      this.#asking = false;
    }
  }

  /** The log lost edits that the board holds, so the board is read again. */
  #reset(): void {
    // Before the board is loaded, the only position that can be refused is the snapshot's.
    const source = this.loaded ? "snapshot" : "log";
    if (this.loaded) this.events.failed("The server no longer has some edits. The board was loaded again.");
    else dropSnapshot(this.client.cache(ALIAS.snapshot), this.board.next).catch(() => undefined);
    this.#reading.abort();
    this.#reading = new AbortController();
    this.loaded = false;
    this.#target = this.#snapshotAt = 0;
    this.board = new Board();
    this.events.board(this.board);
    this.outbox.resend();
    void this.#start(source);
  }

  async #start(source: "snapshot" | "log"): Promise<void> {
    const { signal } = this.#reading;
    try {
      await this.client.connected({ signal });
      void this.#takeNumbers();
      const board = source === "log" ? null : await loadSnapshot(this.client.cache(ALIAS.snapshot), signal).catch(() => null);
      if (signal.aborted) return;
      if (board !== null) {
        this.board = board;
        this.#snapshotAt = board.next;
        this.events.board(board);
      }
      const edits = this.client.subscribe(ALIAS.edits, {
        shard: 0, from: board === null ? "earliest" : board.next, position: board?.position, signal, onEvent: (event) => this.#event(event),
      });
      await edits.started();
      this.#target = Math.max(this.#target, edits.liveOffset ?? 0);
      this.#confirmFromSnapshot();
      this.loaded = true;
      this.events.status();
    } catch (error) {
      if (!signal.aborted) this.events.failed(error instanceof Error ? error.message : String(error));
    }
  }

  #event(event: Event): void {
    if (event.offset === null) return;
    const edit = parse(event);
    if (event.offset >= this.board.next) this.board.position = event.position;
    const change = this.board.apply(edit, event.offset);
    if (edit !== null && this.outbox.confirm(edit.id)) this.#settled(edit);
    if (edit !== null) this.events.change(change, edit);
    this.events.status();
    if (this.board.next - this.#snapshotAt >= SNAPSHOT_EDITS && !this.#writing) void this.#snapshot();
  }

  /** What the log no longer has stands in a snapshot: somebody wrote one before it was trimmed. */
  async #reload(): Promise<void> {
    const board = await loadSnapshot(this.client.cache(ALIAS.snapshot), this.#ending.signal).catch(() => null);
    if (board === null || board.next <= this.board.next) return;
    this.board = board;
    this.events.board(board);
    this.#confirmFromSnapshot();
    this.events.failed("The server has deleted older edits, so the board was loaded from its snapshot.");
  }

  /** Edits that a snapshot holds will not come back as records. */
  #confirmFromSnapshot(): void {
    for (const edit of this.outbox.pending) if (this.board.has(edit.id) && this.outbox.confirm(edit.id)) this.#settled(edit);
  }

  async #snapshot(): Promise<void> {
    this.#writing = true;
    try {
      // Everybody here has come to the same number; whoever waits least writes, and the others find it done.
      await new Promise((resolve) => setTimeout(resolve, Math.random() * SNAPSHOT_WAIT_MS));
      if (this.#ending.signal.aborted || !this.client.hello?.features.includes("cache_versions")) return;
      const cache = this.client.cache(ALIAS.snapshot);
      this.#snapshotAt = await snapshotOffset(cache);
      if (this.board.next - this.#snapshotAt < SNAPSHOT_EDITS) return;
      await storeSnapshot(cache, this.board, randomId());
      this.#snapshotAt = this.board.next;
    } catch {
      // A snapshot only makes joining fast; the next edits bring another try.
      this.#snapshotAt = this.board.next;
    } finally {
      this.#writing = false;
    }
  }
}
