// Redis OM's JSON and hash repositories on REDIS_URL. A job saves an entity in each, and finds it.

import assert from "node:assert/strict";

import { EntityId, Repository, Schema } from "redis-om";
// Redis OM depends on this major version of node-redis.
import { createClient } from "redis4";

import { resultOf, run } from "./workload.mjs";

const FIELDS = {
  email: { type: "string" },
  number: { type: "number", sortable: true },
  active: { type: "boolean" },
  skills: { type: "string[]" },
  joined: { type: "date" },
  note: { type: "text" },
  home: { type: "point" },
};

const client = createClient({ url: process.env.REDIS_URL });
await client.on("error", console.error).connect();
const repositories = ["JSON", "HASH"].map(
  (dataStructure) => new Repository(new Schema(dataStructure, FIELDS, { dataStructure }), client),
);
for (const repository of repositories) await repository.createIndex();

async function save(repository, number) {
  const entity = await repository.save({
    email: `user-${number}@example.com`,
    number,
    active: true,
    skills: ["C++", `skill ${number}`],
    joined: new Date(number * 1000),
    note: resultOf(number),
    // 111.2 m from the next job's.
    home: { longitude: number / 500, latitude: 60 },
  });
  // A search sees every acknowledged write.
  assert.equal(await repository.search().where("skills").contains("C++").count(), number + 1);
  assert.equal(await repository.search().maxId("number"), entity[EntityId]);
  // This version reads the reply by position.
  const { numDocs, indexing, percentIndexed } = await client.ft.info("JSON:index");
  assert.ok(numDocs >= number);
  assert.deepEqual([indexing, percentIndexed], [0, "1"]);
  return entity;
}

async function find(repository, entity) {
  const where = (field) => repository.search().where(field);
  const within = (meters) =>
    where("home").inRadius((circle) => circle.origin(entity.home).radius(meters).meters);
  for (const search of [
    where("email").equals(entity.email),
    where("skills").containsOneOf(`skill ${entity.number}`, "none"),
    where("joined").on(entity.joined).and("active").is.true(),
    where("note").matches(`${entity.number} results`),
    where("note").matchesExactly(entity.note).or("number").is.lessThan(0),
    within(110),
  ]) {
    assert.deepEqual(await search.return.all(), [entity], search.query);
  }
  const neighbours = await within(113).and("number").is.lessThan(entity.number).return.all();
  assert.deepEqual(
    neighbours.map((it) => it.number),
    entity.number > 0 ? [entity.number - 1] : [],
  );
  await repository.save({ ...entity, active: false });
  assert.equal(await where("active").is.not.true().count(), entity.number + 1);
  return (await repository.fetch(entity[EntityId])).note;
}

await run(
  (number) => Promise.all(repositories.map((repository) => save(repository, number))),
  async (entities) => {
    const [json, hash] = await Promise.all(entities.map((it, at) => find(repositories[at], it)));
    assert.equal(json, hash);
    return json;
  },
);

await client.quit();
