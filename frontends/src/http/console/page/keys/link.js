// The link to a key: a URL fragment, which a browser never sends to a server.

import { escape, unescape } from "../bytes.js";

export const DATABASES = 16;

/**
 * @param {number} db
 * @param {Uint8Array} key
 * @returns {string}
 */
export function keyLink(db, key) {
  return `#keys?${new URLSearchParams({ db: String(db), key: escape(key) })}`.replaceAll(
    "%3A",
    ":",
  );
}

/** @returns {URLSearchParams} the parameters in the page's address */
export function linkParameters() {
  return new URLSearchParams(location.hash.replace(/^#keys/, ""));
}

/** @returns {{db: number, key: Uint8Array} | null} the key in the page's address */
export function linkedKey() {
  const query = linkParameters();
  const [db, key] = [Number(query.get("db")), query.get("key")];
  const isValid = key !== null && Number.isInteger(db) && db >= 0 && db < DATABASES;
  return isValid ? { db, key: unescape(key) } : null;
}
