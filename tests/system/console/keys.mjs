// Steps that the tests of the Keys view share.

import { go, see } from "./harness.mjs";

export const MARKUP = '<script>alert(1)</script><img src=x onerror="alert(2)">';

export async function search(page, query) {
  await page.getByRole("searchbox").fill(query);
  await page.keyboard.press("Enter");
  await page.getByText("Searching…").waitFor({ state: "hidden" });
}

/** Finds a key, and waits until its value is shown. */
export async function select(page, query, name = query) {
  await search(page, query);
  await go(page.getByRole("list", { name: "Keys found" }), name);
  await page.locator(".detail").getByRole("link", { name, exact: true }).waitFor();
  await see(page, "TTL in seconds");
}

/** Returns the full names of the tree's rows. */
export function rows(page) {
  return page.locator(".keys [title]").evaluateAll((all) => all.map((row) => row.title));
}

export function field(page, name) {
  return page.getByRole("textbox", { name, exact: true });
}
