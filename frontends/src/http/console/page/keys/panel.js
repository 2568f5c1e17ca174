// The panel of one key: its name, version, value and TTL.

import { call, expectSuccess, pipeline } from "../api.js";
import { previewName } from "../bytes.js";
import { StatusLine, button, card, html } from "../dom.js";
import { mayDiscard } from "../fields.js";
import { text } from "../resp.js";
import { CollectionValue } from "./collection.js";
import { documentValue } from "./document.js";
import { ownerNote } from "./elsewhere.js";
import { streamGroups } from "./groups.js";
import { keyLink } from "./link.js";
import { stringValue } from "./string.js";
import { TtlForm } from "./ttl.js";
import { COLLECTIONS, JSON_TYPE } from "./types.js";

/**
 * @typedef {{db: number, key: Uint8Array, listChanged: () => void}} Target
 * @typedef {object} Actions
 * @property {StatusLine["runAlone"]} act runs a user's action, and shows its result
 * @property {() => Promise<void>} reload
 * @property {(message: string, refresh?: () => Promise<void>) => Promise<string>} written shows the
 *   value after a write. It never throws, because the write has succeeded.
 * @property {Actions["written"]} saved as `written`, but first stores a TTL that the user has
 *   typed. It throws if that fails.
 * @typedef {Target & Actions} Context
 */

const NAME_BYTES_MAX = 1000;
const VERSION_HINT =
  "The index of the log entry that last wrote this key; its ETag in the HTTP API";

/**
 * @param {Target} target
 * @param {string} [message] reports the write that has created the key
 * @returns {HTMLElement}
 */
export function keyPanel(target, message) {
  const { db, key } = target;
  const body = html("div", { class: "stack" });
  const status = new StatusLine();
  const link = { class: "name", href: keyLink(db, key), title: "Link to this key" };
  const name = html("a", link, previewName(key, NAME_BYTES_MAX));
  const version = html("span", { class: "muted", title: VERSION_HINT });
  /** @type {Context} */
  const context = { ...target, act: (action) => status.runAlone(action), reload, written, saved };
  /** @type {TtlForm | undefined} */
  let ttlForm;
  const remove = button("Delete", () => context.act(() => deleteKey(context)), { class: "danger" });

  /**
   * Call it before reading the value, so that the version is never newer than the value shown.
   * Without the permission for KEYVERSION, no version is shown.
   * @returns {Promise<void>}
   */
  async function showVersion() {
    const reply = await call(db, ["KEYVERSION", key]).catch(() => null);
    version.textContent = reply?.type === ":" ? `Version ${text(reply)}` : "";
  }

  /** @returns {Promise<void>} */
  async function reload() {
    const reads = ["TYPE", "PTTL"].map((command) => [command, key]);
    const [[kind, ttl]] = await Promise.all([pipeline(db, reads), showVersion()]);
    const owner = ownerNote(key, kind);
    remove.hidden ||= Boolean(owner);
    if (owner) return body.replaceChildren(owner);
    const type = text(expectSuccess(kind));
    remove.hidden = type === "none";
    if (remove.hidden) return body.replaceChildren(html("p", {}, "The key does not exist."));
    const elements = await value(context, type);
    ttlForm = new TtlForm(context, ttl);
    body.replaceChildren(...elements, ttlForm.element);
  }

  /** @type {Actions["written"]} */
  async function written(message, refresh = reload) {
    if (refresh !== reload) await showVersion();
    const note = await refresh().catch(() => " It could not be read again; press Reload.");
    if ([document.body, remove].some((it) => it === document.activeElement)) name.focus();
    return message + (note ?? "");
  }

  /** @type {Actions["saved"]} */
  async function saved(message, refresh) {
    const note = await ttlForm?.save().catch(async (error) => {
      error.message = `${await written(message, refresh)} Setting the TTL: ${error.message}`;
      throw error;
    });
    return written(note ? `${message} ${note}` : message, refresh);
  }

  void context.act(message ? () => written(message) : reload);
  const tools = [version, button("Reload", () => mayDiscard(body) && context.act(reload)), remove];
  const head = html("div", { class: "row title" }, html("p", { class: "grow" }, name), ...tools);
  return card(`Key in database ${db}`, head, body, status.element);
}

/**
 * @param {Context} context
 * @param {string} type
 * @returns {Promise<HTMLElement[]>}
 */
async function value(context, type) {
  if (type in COLLECTIONS) {
    const elements = await new CollectionValue(context, type).load();
    return type === "stream" ? [...elements, await streamGroups(context)] : elements;
  }
  return type === JSON_TYPE ? documentValue(context) : stringValue(context);
}

/**
 * @param {Context} context
 * @returns {Promise<string | void>}
 */
async function deleteKey({ db, key, written, listChanged }) {
  if (!confirm(`Delete ${previewName(key, 200)} from database ${db}?`)) return;
  await call(db, ["DEL", key]);
  listChanged();
  return written("Deleted.");
}
