// Protects what the user types: against a paste that loses its line breaks, and against an action
// that discards an unsaved edit.

const ONE_LINE = "Nothing was inserted: the text has several lines, but this field takes only one.";

/**
 * A browser joins the lines with spaces, which turns two commands into one with more arguments.
 * @param {ClipboardEvent | DragEvent} event
 * @returns {void}
 */
export function refuseSeveralLines(event) {
  const { target } = event;
  const data = "clipboardData" in event ? event.clipboardData : event.dataTransfer;
  if (!(target instanceof HTMLInputElement)) return;
  if (!/[\r\n][^\r\n]/.test(data?.getData("text") ?? "")) return;
  event.preventDefault();
  target.setCustomValidity(ONE_LINE);
  target.reportValidity();
  const cleared = new AbortController();
  cleared.signal.addEventListener("abort", () => target.setCustomValidity(""));
  for (const type of ["keydown", "input", "blur"]) {
    target.addEventListener(type, () => cleared.abort(), { signal: cleared.signal });
  }
}

/**
 * @param {Element} field
 * @param {boolean} isUnsaved
 * @returns {void}
 */
export function markUnsaved(field, isUnsaved) {
  field.toggleAttribute("data-unsaved", isUnsaved);
}

/**
 * @param {Element} scope
 * @returns {boolean} whether it is, or contains, a field with an unsaved edit
 */
export function hasUnsaved(scope) {
  return scope.matches("[data-unsaved], :has([data-unsaved])");
}

/**
 * Asks the user, if there is an unsaved edit.
 * @param {Element} scope
 * @returns {boolean}
 */
export function mayDiscard(scope) {
  return !hasUnsaved(scope) || confirm("Discard your unsaved changes?");
}
