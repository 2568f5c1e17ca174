// Plays the recording of `raftkv dev` in its real order, at a chosen speed.
//
// A message takes well under a millisecond, and a timer hundreds. To show both, slow motion stops
// the clock at each receipt until its message has crossed the diagram. It catches up by skipping
// rounds of heartbeats in which nothing else happens.

import { family, hasLink, isResponse } from "./diagram.js";

/** @import { Flight, Message } from "./diagram.js" */
/**
 * These mirror src/node/driver/recorder.rs and src/cli/commands/dev/recording.rs.
 * @typedef {{stopped: string[], paused: string[], isolated: string[], cut: string[][]}} Faults
 * @typedef {{id: string, role: string, term: number, last: number, commit: number,
 *   timer: number[] | null, omitted: number}} State
 * @typedef {Omit<Message, "isLost">} Envelope
 * @typedef {{time_us: number, sent?: Envelope, received?: Envelope, state?: State,
 *   faults?: Faults}} Item
 * @typedef {{time_us: number, next: number, faults: Faults, records: Item[]}} Chunk
 * @typedef {{rate: number, flightMs: number}} Speed
 */

/** The records of a moment have arrived from all nodes after this time. */
const SETTLE_US = 50_000;
/** Real time skips ahead when it is further behind than this. */
const LIVE_LAG_US = 600_000;
/** A running node records its state at least this often. */
const STATE_INTERVAL_MS = 100;
const PENDING_MAX = 20_000;
const FLIGHTS_MAX = 120;
const HISTORY_MAX = 60;

/** @type {(message: Envelope) => boolean} */
const isHeartbeat = (message) => family(message) === "heartbeat";
/** @type {(message: Envelope) => string} */
const identify = ({ from, to, term, text }) => `${from} ${to} ${term} ${text}`;
/** @type {(message: Envelope) => string} */
const round = ({ text }) => /round=[\d@]+/.exec(text)?.[0] ?? "";

export class Replay {
  /** @type {Speed} */
  speed = { rate: 1, flightMs: 1 };
  showsHeartbeats = true;
  /** @type {Faults} */
  faults = { stopped: [], paused: [], isolated: [], cut: [] };
  /** @type {string[]} The nodes that were restarted outside of raftkv dev. */
  unrecorded = [];
  /** @type {Flight[]} */
  flights = [];
  /** @type {Message[]} The latest messages other than heartbeats, newest first. */
  history = [];
  /** @type {Map<string, State & {timeUs: number}>} */
  #states = new Map();
  /** @type {Item[]} */
  #pending = [];
  #timeUs = 0;
  #endUs = 0;
  /** Messages before this time are not drawn, even if their records arrive later. */
  #skippedUs = 0;
  /** The ReadIndex round of the last heartbeat. A new one confirms a read. */
  #round = "";
  #sampledUs = -Infinity;
  /** Whether the last message has ended a round of heartbeats. */
  #isIdle = false;

  /**
   * Starts again at the time of a chunk.
   * @param {Chunk} chunk
   * @returns {void}
   */
  restart({ time_us, faults }) {
    [this.#pending, this.flights, this.faults] = [[], [], faults];
    this.#timeUs = this.#endUs = this.#skippedUs = time_us;
    this.#states.clear();
  }

  /**
   * @param {Chunk} chunk
   * @returns {void}
   */
  add({ time_us, records }) {
    this.#endUs = time_us - SETTLE_US;
    this.#pending = this.#pending.concat(records).sort((one, other) => one.time_us - other.time_us);
    if (this.#pending.length > PENDING_MAX) this.skipTo(time_us);
  }

  /**
   * Moves ahead without showing the messages in between.
   * @param {number} timeUs
   * @returns {void}
   */
  skipTo(timeUs) {
    this.#skippedUs = Math.max(this.#skippedUs, timeUs);
    this.#playUntil(timeUs, false);
    this.flights = [];
    this.#isIdle = false;
  }

  /**
   * @param {number} elapsedMs the time on the screen since the last call
   * @returns {void}
   */
  advance(elapsedMs) {
    const { rate, flightMs } = this.speed;
    if (rate === 0) return;
    for (const flight of this.flights) {
      flight.progress += (elapsedMs / flightMs) * (isHeartbeat(flight.message) ? 2 : 1);
    }
    this.flights = this.flights.filter(({ progress }) => progress < 1);
    const isAlone = this.#states.size <= 1 && this.#pending.every(({ sent }) => !sent);
    if (rate < 1 && (this.#isIdle || isAlone) && this.flights.length === 0) {
      const next = this.#pending.find((item) => this.#isNotable(item));
      this.skipTo(Math.min(this.#endUs, (next?.time_us ?? Infinity) - 1));
    }
    const earliestUs = rate < 1 ? 0 : this.#endUs - LIVE_LAG_US;
    const dueUs = Math.max(earliestUs, this.#timeUs + 1000 * elapsedMs * rate);
    this.#playUntil(Math.min(this.#endUs, dueUs), rate < 1);
  }

  /** @returns {number} how far the picture is behind the recording */
  lagSeconds() {
    return Math.max(0, this.#endUs - this.#timeUs) / 1e6;
  }

  /** @returns {boolean} whether a node has left out messages in the last second */
  isSampled() {
    return this.#timeUs - this.#sampledUs < 1e6;
  }

  /**
   * @param {string} id
   * @returns {State | undefined} with the timer run down to the moment that is shown
   */
  state(id) {
    const state = this.#states.get(id);
    if (!state?.timer) return state;
    const passedMs = Math.min(STATE_INTERVAL_MS, (this.#timeUs - state.timeUs) / 1000);
    return { ...state, timer: [Math.max(0, state.timer[0] - passedMs), state.timer[1]] };
  }

  /**
   * @param {string} id
   * @returns {boolean}
   */
  isStopped(id) {
    return this.faults.stopped.includes(id) && !this.unrecorded.includes(id);
  }

  /**
   * @param {string[]} ends
   * @returns {boolean}
   */
  isCut(ends) {
    return hasLink(this.faults.cut, ends) || ends.some((id) => this.faults.isolated.includes(id));
  }

  /**
   * @param {Item} item
   * @returns {boolean}
   */
  #isNotable({ sent, faults }) {
    if (!sent) return Boolean(faults);
    return !isHeartbeat(sent) || round(sent) !== this.#round || this.isCut([sent.from, sent.to]);
  }

  /**
   * @param {number} timeUs
   * @param {boolean} waits whether to stop at the receipt of a message that is still in flight
   * @returns {void}
   */
  #playUntil(timeUs, waits) {
    let [count, reachedUs] = [0, timeUs];
    for (const item of this.#pending) {
      if (item.time_us > timeUs) break;
      const awaited = waits && item.received && identify(item.received);
      if (awaited && this.flights.some(({ message }) => identify(message) === awaited)) {
        reachedUs = item.time_us;
        break;
      }
      this.#play(item);
      count++;
    }
    this.#pending.splice(0, count);
    this.#timeUs = Math.max(this.#timeUs, reachedUs);
  }

  /**
   * @param {Item} item
   * @returns {void}
   */
  #play({ time_us, sent, received, state, faults }) {
    if (state) {
      this.#states.set(state.id, { ...state, timeUs: time_us });
      if (state.omitted > 0) this.#sampledUs = time_us;
      return;
    }
    this.#isIdle = Boolean(received && isHeartbeat(received) && isResponse(received));
    if (faults) {
      // A restarted node does not resume its old role.
      [...this.faults.stopped, ...faults.stopped].forEach((id) => this.#states.delete(id));
      this.faults = faults;
    }
    if (!sent) return;
    const isLost = this.isCut([sent.from, sent.to]) || this.isStopped(sent.to);
    const message = { ...sent, isLost };
    if (isHeartbeat(sent)) this.#round = round(sent);
    else this.history = [message, ...this.history.slice(0, HISTORY_MAX - 1)];
    if (time_us <= this.#skippedUs) return;
    if (this.showsHeartbeats || !isHeartbeat(sent)) this.flights.push({ message, progress: 0 });
    if (this.flights.length > FLIGHTS_MAX) this.flights.shift();
  }
}
