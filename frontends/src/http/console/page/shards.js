// The last known shard map. A console shows the nodes and keys of one shard.

/**
 * These mirror `ShardMap` in frontends/src/http/handlers/shard_map.rs.
 * @typedef {{shard: number, slots: number[], leader: string | null,
 *   members: Array<{id: string, http: string, live: boolean}>}} Group
 * @typedef {{count: number, shard: number, shards: Group[], hash_tag: string}} ShardMap
 */

/** @type {{map?: ShardMap}} An unsharded cluster has no map. */
export const sharding = {};

/**
 * @param {string} name
 * @returns {string} the name, with a hash tag of this shard if there are shards
 */
export function localKey(name) {
  return name + (sharding.map?.hash_tag ?? "");
}

/**
 * @param {{http: string} | undefined} member
 * @returns {string | undefined}
 */
export function consoleUrl(member) {
  return member && /^https?:\/\//.test(member.http) ? `${member.http}/ui` : undefined;
}

/**
 * @param {Group} group
 * @returns {string | undefined} the console of a member, if possible a live one
 */
export function groupUrl({ members }) {
  return consoleUrl(members.find((member) => member.live) ?? members[0]);
}

/**
 * @param {string} reply an error reply
 * @returns {Group | undefined} the key's shard, if the reply is a redirect to another shard
 */
export function redirectTarget(reply) {
  const slot = Number(/^MOVED (\d+) /.exec(reply)?.[1]);
  const owner = sharding.map?.shards.find(({ slots }) => slots[0] <= slot && slot <= slots[1]);
  return owner?.shard === sharding.map?.shard ? undefined : owner;
}

/**
 * @param {string} reply an error reply
 * @returns {string | undefined} a sentence, if the reply is a redirect to another shard
 */
export function explainRedirect(reply) {
  const owner = redirectTarget(reply);
  if (!owner) return undefined;
  const remedy = `Open ${groupUrl(owner) ?? "the console of that shard"} instead.`;
  return `This key belongs to shard ${owner.shard}, so nothing was done. ${remedy}`;
}
