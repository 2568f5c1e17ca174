// The cluster diagram of the playground and the course: nodes, timers, links and messages.

import { html, patch, svg } from "../dom.js";

/**
 * @typedef {object} Shape a node as it is drawn
 * @property {string} id
 * @property {string} role or the reason why it does not run
 * @property {number} [term]
 * @property {number[] | null} [timer] the rest and the length of its election timeout, in ms
 * @property {string} detail
 */
/**
 * @typedef {{from: string, to: string, term: number, text: string, isLost: boolean}} Message
 * @typedef {{message: Message, progress: number}} Flight progress runs from 0 to 1
 * @typedef {{x: number, y: number}} Point
 */

const NODE_RADIUS = 29;
const TIMER_RADIUS = 35;
/** The two directions of a link are this far from its middle. */
const LANE = 9;
/** More labels than this would cover each other. */
const LABELS_MAX = 4;
const FAMILIES = [
  { name: "vote", pattern: /^(PreVote|RequestVote|TimeoutNow)/, label: "RequestVote" },
  { name: "append", pattern: /^AppendEntries/, label: "AppendEntries" },
  { name: "snapshot", pattern: /^InstallSnapshot/, label: "InstallSnapshot" },
  // Reads are as routine as heartbeats: with a password, each poll of the console causes one.
  { name: "heartbeat", pattern: /^(Heartbeat|RequestReadIndex)/, label: "Heartbeat" },
];

export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/**
 * @param {{text: string}} message
 * @returns {string} the name that a request shares with its responses
 */
export function family({ text }) {
  return FAMILIES.find(({ pattern }) => pattern.test(text))?.name ?? "other";
}

/**
 * @param {{text: string}} message
 * @returns {boolean}
 */
export function isResponse({ text }) {
  return /^\w+(Response|Rejected)/.test(text);
}

/** @type {(message: Message) => string} */
const classes = (message) => `family-${family(message)}${isResponse(message) ? " response" : ""}`;

/**
 * @param {string[]} ids
 * @returns {string[][]} the ends of every link
 */
export function allLinks(ids) {
  return ids.flatMap((one, position) => ids.slice(position + 1).map((other) => [one, other]));
}

/**
 * @param {string[][]} links
 * @param {string[]} ends in either order
 * @returns {boolean}
 */
export function hasLink(links, ends) {
  return links.some((link) => ends.every((id) => link.includes(id)));
}

/**
 * @param {Message} message
 * @returns {HTMLElement} a list item in the notation of the scenarios
 */
export function messageItem(message) {
  const { from, to, term, text, isLost } = message;
  const line = `${from}@${term} → ${to} ${text}`;
  return html("li", { class: classes(message) }, line, isLost && html("b", {}, " lost"));
}

export class Diagram {
  #links = svg("g", {});
  #nodes = svg("g", {});
  #flights = svg("g", { "aria-hidden": "true" });
  #canvas = svg("svg", { role: "group", "aria-label": "Cluster diagram" });
  #legend = html("ul", { class: "message-legend" });
  /** @type {Map<string, Point>} */
  #places = new Map();
  /** @type {Map<Message, SVGElement>} */
  #dots = new Map();
  #drawnLinks = "";
  element = html("div", { class: "diagram" }, this.#canvas, this.#legend);

  /** @param {(ends: string[]) => void} [clickLink] */
  constructor(clickLink) {
    this.#canvas.append(this.#links, this.#nodes, this.#flights);
    this.#links.classList.toggle("clickable", Boolean(clickLink));
    this.#links.addEventListener("click", ({ target }) => {
      const ends = /** @type {Element} */ (target).closest(".wire")?.getAttribute("data-ends");
      if (ends) clickLink?.(ends.split(" "));
    });
    this.showLegend(() => true);
  }

  /**
   * @param {(family: string) => boolean} isUsed
   * @returns {void}
   */
  showLegend(isUsed) {
    const used = FAMILIES.filter(({ name }) => isUsed(name));
    this.#legend.replaceChildren(
      ...used.map(({ name, label }) => html("li", { class: `family-${name}` }, label)),
      html("li", { class: "response" }, "response"),
      html("li", { class: "ring" }, "election timer"),
    );
  }

  /**
   * @param {Shape[]} shapes
   * @param {string[][]} cut the links that drop messages
   * @returns {void}
   */
  drawCluster(shapes, cut) {
    const ids = shapes.map(({ id }) => id);
    const links = JSON.stringify([ids, cut]);
    if (links !== this.#drawnLinks) {
      this.#drawnLinks = links;
      this.#arrange(ids);
      patch(this.#links, ...allLinks(ids).map((ends) => this.#link(ends, hasLink(cut, ends))));
    }
    patch(this.#nodes, ...shapes.map((shape) => node(shape, this.#place(shape.id))));
  }

  /**
   * @param {Flight[]} flights
   * @returns {void}
   */
  drawMessages(flights) {
    const old = this.#dots;
    this.#dots = new Map();
    for (const { message, progress } of flights) {
      if (!this.#places.has(message.from) || !this.#places.has(message.to)) continue;
      const element = old.get(message) ?? this.#flights.appendChild(this.#dot(message));
      old.delete(message);
      this.#dots.set(message, element);
      // A lost message ends in the middle of its link.
      const part = reducedMotion.matches ? 0.5 : Math.min(progress, message.isLost ? 0.5 : 1);
      const { x, y } = this.#along(message, part);
      element.setAttribute("transform", `translate(${x} ${y})`);
      // The label stays in place: near the ends of the link it would cover a node.
      element.lastElementChild?.setAttribute("transform", `translate(${-x} ${-y})`);
      element.classList.toggle("lost", message.isLost && part === 0.5);
    }
    old.forEach((element) => element.remove());
    this.#chooseLabels();
  }

  /**
   * Labels at most one message of a link, and in a crowd only one with each text.
   * @returns {void}
   */
  #chooseLabels() {
    const [links, texts] = [new Set(), new Set()];
    const isCrowded = this.#places.size > 3;
    const rank = (/** @type {Message} */ message) => Number(family(message) === "heartbeat");
    const dots = [...this.#dots].sort(([one], [other]) => rank(one) - rank(other));
    for (const [message, element] of dots) {
      const link = [message.from, message.to].sort().join();
      const isRepeated = links.has(link) || (isCrowded && texts.has(label(message)));
      if (element.classList.toggle("labelled", !isRepeated && texts.size < LABELS_MAX)) {
        links.add(link);
        texts.add(label(message));
      }
    }
  }

  /**
   * Places the nodes on an ellipse around the origin.
   * @param {string[]} ids
   * @returns {void}
   */
  #arrange(ids) {
    const count = ids.length;
    const radius = count === 1 ? 0 : Math.max(124, 26 * count);
    const points = ids.map((_, position) => {
      const angle = 2 * Math.PI * (position / count - (count === 2 ? 0.25 : 0));
      return { x: 1.3 * radius * Math.sin(angle), y: Math.round(-radius * Math.cos(angle)) };
    });
    this.#places = new Map(ids.map((id, position) => [id, points[position]]));
    const side = Math.max(140, ...points.map(({ x }) => x)) + 75;
    const top = Math.min(-80, ...points.map(({ y }) => y)) - 76;
    const bottom = Math.max(62, ...points.map(({ y }) => y)) + 76;
    this.#canvas.setAttribute("viewBox", `${-side} ${top} ${2 * side} ${bottom - top}`);
    this.element.classList.toggle("large", count > 3);
  }

  /**
   * @param {string} id
   * @returns {Point}
   */
  #place(id) {
    return this.#places.get(id) ?? { x: 0, y: 0 };
  }

  /**
   * @param {Message} message
   * @param {number} part of the way, from 0 to 1
   * @returns {Point & {angle: number}}
   */
  #along(message, part) {
    const [from, to] = [this.#place(message.from), this.#place(message.to)];
    const angle = Math.atan2(to.y - from.y, to.x - from.x);
    const length = Math.hypot(to.x - from.x, to.y - from.y) - 2 * TIMER_RADIUS;
    const [way, cos, sin] = [TIMER_RADIUS + part * length, Math.cos(angle), Math.sin(angle)];
    return { x: from.x + way * cos - LANE * sin, y: from.y + way * sin + LANE * cos, angle };
  }

  /**
   * @param {Message} message
   * @returns {SVGElement}
   */
  #dot(message) {
    const transform = `rotate(${(this.#along(message, 0).angle * 180) / Math.PI})`;
    return svg(
      "g",
      { class: `flight ${classes(message)}` },
      svg("path", { class: "arrow", d: "M9 0-7 7-4 0-7-7z", transform }),
      svg("path", { class: "cross", d: "M-5-5 5 5M-5 5 5-5" }),
      svg("text", this.#labelPlace(message), label(message)),
    );
  }

  /**
   * @param {Message} message
   * @returns {Point & {"text-anchor": string}} beside the middle of its link, clear of both lanes
   */
  #labelPlace(message) {
    const [from, to] = [this.#place(message.from), this.#place(message.to)];
    const [x, y] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
    if (from.y === to.y) return { x, y: y + (y < 0 ? 32 : -22), "text-anchor": "middle" };
    // A triangle has space for labels outside; a larger cluster has it inside.
    const isInside = this.#places.size > 3;
    const side = Math.sign(isInside ? -x : x);
    const anchor = side < 0 ? "end" : "start";
    return { x: x + 20 * side, y: (isInside ? 0.8 * y : y) + 4, "text-anchor": anchor };
  }

  /**
   * @param {string[]} ends
   * @param {boolean} isCut
   * @returns {SVGElement}
   */
  #link(ends, isCut) {
    const d = `M${ends.map((id) => this.#place(id)).map(({ x, y }) => `${x} ${y}`)}`;
    return svg(
      "g",
      { class: isCut ? "wire cut" : "wire", "data-ends": ends.join(" ") },
      svg("title", {}, `Link ${ends.join("–")}${isCut ? ", cut" : ""}`),
      svg("path", { d, class: "target" }),
      svg("path", { d }),
    );
  }
}

/**
 * @param {Message} message
 * @returns {string} the name of a request, or the outcome in a response
 */
function label(message) {
  if (!isResponse(message)) return message.text.split(" ")[0];
  return /granted|refused|Rejected|matched=\d+/.exec(message.text)?.[0].toLowerCase() ?? "answer";
}

/**
 * @param {Shape} shape
 * @param {Point} place
 * @returns {SVGElement}
 */
function node({ id, role, term, timer, detail }, { x, y }) {
  const termText = term === undefined ? "" : `term ${term}`;
  const name = [`${id}: ${role}`, termText].filter(Boolean).join(", ");
  const captionY = y < 0 ? -60 : 54;
  const ring = { r: TIMER_RADIUS, pathLength: 100, transform: "rotate(-90)" };
  const left = timer ? Math.round((100 * timer[0]) / timer[1]) : 0;
  return svg(
    "g",
    { class: `server ${role}`, transform: `translate(${x} ${y})`, role: "img", "aria-label": name },
    svg("circle", { class: timer ? "track" : "track idle", r: TIMER_RADIUS }),
    svg("circle", { class: "body", r: NODE_RADIUS }),
    svg("text", { class: "id", y: termText ? 0 : 6 }, id.length > 5 ? `${id.slice(0, 4)}…` : id),
    svg("text", { class: "term", y: 14 }, termText),
    svg("text", { class: "role", y: captionY }, role),
    svg("text", { class: "detail", y: captionY + 16 }, detail),
    timer && svg("circle", { class: "timer", ...ring, "stroke-dasharray": `${left} 100` }),
  );
}
