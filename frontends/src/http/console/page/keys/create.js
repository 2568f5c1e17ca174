// The form that creates a key of any type.

import { call } from "../api.js";
import { StatusLine, card, form, html } from "../dom.js";
import { mayDiscard } from "../fields.js";
import { applyChange } from "./edit.js";
import { bytesEditor, jsonEditor, lineEditor } from "./editors.js";
import { COLLECTIONS, JSON_TYPE, TYPES } from "./types.js";

/**
 * @param {number} db
 * @param {(key: Uint8Array) => void} created
 * @returns {HTMLElement}
 */
export function newKeyPanel(db, created) {
  const name = lineEditor("Name");
  name.input.required = true;
  const options = Object.entries(TYPES).map(([value, label]) => html("option", { value }, label));
  const type = html("select", {}, ...options);
  let editors = [bytesEditor("Value")];
  const fields = html("div", { class: "stack" }, editors[0].element);
  let chosen = type.value;
  type.addEventListener("change", () => {
    if (!mayDiscard(fields)) return void (type.value = chosen);
    chosen = type.value;
    const whole = type.value === JSON_TYPE ? jsonEditor("{}") : bytesEditor("Value");
    editors = COLLECTIONS[type.value]?.fields() ?? [whole];
    fields.replaceChildren(...editors.map((editor) => editor.element));
  });
  const status = new StatusLine();
  const submit = async () => {
    const [key, values] = [name.read(), editors.map((editor) => editor.read())];
    if (!(await create(db, key, type.value, values))) {
      throw new Error("A key with this name exists already. Choose another name.");
    }
    created(key);
  };
  const content = form(
    () => status.runAlone(submit),
    { class: "stack" },
    name.element,
    html("label", {}, "Type", type),
    fields,
    html("div", { class: "row" }, html("button", { class: "primary" }, "Create")),
  );
  return card(`New key in database ${db}`, content, status.element);
}

/**
 * @param {number} db
 * @param {Uint8Array} key
 * @param {string} type
 * @param {Uint8Array[]} values
 * @returns {Promise<boolean>} false if the key exists
 */
async function create(db, key, type, values) {
  if (type === "string") return (await call(db, ["SET", key, values[0], "NX"])).type !== "_";
  const writes = COLLECTIONS[type]?.add(values).writes ?? [["JSON.SET", "$", values[0]]];
  return applyChange({ db, key }, { checks: [[["TYPE"], "none"]], writes });
}
