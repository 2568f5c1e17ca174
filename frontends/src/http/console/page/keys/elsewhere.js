// Links from the key browser of one shard to those of the other shards.

import { pipeline } from "../api.js";
import { html } from "../dom.js";
import { text } from "../resp.js";
import { groupUrl, redirectTarget, sharding } from "../shards.js";
import { keyLink } from "./link.js";

/** @import { Reply } from "../resp.js" */

/**
 * @param {Uint8Array} key
 * @param {Reply} reply the reply to a command on that key
 * @returns {HTMLElement | undefined} a link to the key, if another shard owns it
 */
export function ownerNote(key, reply) {
  const owner = redirectTarget(text(reply));
  if (!owner) return undefined;
  const url = groupUrl(owner);
  const link = url && html("a", { href: url + keyLink(0, key) }, `Open it in shard ${owner.shard}`);
  return html("p", {}, `A key with this name belongs to shard ${owner.shard}. `, link);
}

/**
 * @param {string} query
 * @param {Uint8Array} key the query, read as the name of a key
 * @returns {Promise<HTMLElement[]>} links to that key's owner, and to the search in each shard
 */
export async function searchElsewhere(query, key) {
  const { map } = sharding;
  if (!map || map.count === 1 || !query) return [];
  const links = map.shards.flatMap((group) => {
    const url = group.shard !== map.shard && groupUrl(group);
    const href = `${url}#keys?${new URLSearchParams({ search: query })}`;
    const link = { href, "aria-label": `Search shard ${group.shard}` };
    return url ? [" ", html("a", link, group.shard)] : [];
  });
  const repeat = html("p", { class: "muted" }, "Repeat this search in shard", ...links);
  const [reply] = query.includes("*") ? [] : await pipeline(0, [["TYPE", key]]).catch(() => []);
  const owner = reply && ownerNote(key, reply);
  return owner ? [owner, repeat] : [repeat];
}
