// Shows and changes the TTL of a key.

import { expectSuccess, pipeline } from "../api.js";
import { button, form, html } from "../dom.js";
import { hasUnsaved, markUnsaved } from "../fields.js";
import { text } from "../resp.js";

/** @import { Command, Reply } from "../resp.js" */
/** @import { Context } from "./panel.js" */

export class TtlForm {
  #seconds = html("input", { type: "number", min: 1, step: 1, required: true });
  #context;

  /**
   * @param {Context} context
   * @param {Reply} ttl the reply to PTTL
   */
  constructor(context, ttl) {
    this.#context = context;
    this.#show(ttl);
    this.#seconds.addEventListener("input", () => markUnsaved(this.#seconds, true));
    // The value is not reloaded, which would discard an unsaved edit.
    this.element = form(
      () => context.act(() => this.#set()),
      { class: "row ttl" },
      html("label", {}, "TTL in seconds", this.#seconds),
      html("button", {}, "Set TTL"),
      button("Remove TTL", () => context.act(() => this.#remove())),
    );
  }

  /**
   * Stores the TTL if the user has changed it. An emptied field removes it.
   * @returns {Promise<string>} the result, or "" for an unchanged TTL
   */
  async save() {
    if (!hasUnsaved(this.#seconds)) return "";
    const { valid, valueMissing, badInput } = this.#seconds.validity;
    if (valueMissing && !badInput) return this.#remove();
    if (!valid) throw new Error("It must be a whole number of seconds, and at least 1.");
    return this.#set();
  }

  /** @returns {Promise<string>} */
  #set() {
    return this.#change(["EXPIRE", this.#context.key, this.#seconds.valueAsNumber], "TTL set.");
  }

  /** @returns {Promise<string>} */
  #remove() {
    return this.#change(["PERSIST", this.#context.key], "TTL removed.");
  }

  /**
   * @param {Command} command
   * @param {string} done
   * @returns {Promise<string>}
   */
  async #change(command, done) {
    const [reply, now] = await pipeline(this.#context.db, [command, ["PTTL", this.#context.key]]);
    this.#show(now);
    if (text(expectSuccess(reply)) === "1") return done;
    return text(now) === "-2" ? "The key does not exist any more." : "The key has no TTL.";
  }

  /**
   * @param {Reply} ttl the reply to PTTL
   * @returns {void}
   */
  #show(ttl) {
    const ms = Number(text(ttl));
    this.#seconds.placeholder = ttl.type === "-" ? "unknown" : "no expiry";
    this.#seconds.value = ms >= 0 ? String(Math.ceil(ms / 1000)) : "";
    markUnsaved(this.#seconds, false);
  }
}
