// Makes the calls of a burst with pg-boss.
//
// The settings favour pg-boss: it fetches without the pause of half a second that `work` makes, sorts by no priority,
// completes a whole batch with one statement, and stores no responses. Its jobs exist before the slot. With --at-slot, it
// creates them while it fetches, as a scheduler must.
import { setTimeout as sleep } from "node:timers/promises";
import PgBoss from "pg-boss";
import { call, calls, connections, database, dueAt, waitForSlot } from "./work.mjs";

const QUEUE = "calls";
const BATCH_SIZE = 500;
const INSERT_SIZE = 1000;

// A fetcher has no call in flight while it completes and fetches, so two more keep all connections busy.
const hosts = new Set(calls.map((data) => new URL(data.url).host)).size;
const fetchers = Math.max(4, Math.ceil((connections * hosts) / BATCH_SIZE) + 2);

const boss = new PgBoss({ connectionString: database, max: Math.max(10, fetchers) });
let completed = 0;

async function fetcher() {
  while (completed < calls.length) {
    const jobs = await boss.fetch(QUEUE, { batchSize: BATCH_SIZE, priority: false });
    if (jobs.length === 0) {
      await sleep(20);
      continue;
    }
    await Promise.all(jobs.map((job) => call(job.id, job.data)));
    await boss.complete(QUEUE, jobs.map((job) => job.id));
    completed += jobs.length;
  }
}

async function create(size) {
  for (let first = 0; first < calls.length; first += size) {
    await boss.insert(calls.slice(first, first + size).map((data) => ({ name: QUEUE, data, startAfter: dueAt(data) })));
    if (first === 0) await boss.getDb().executeSql("ANALYZE pgboss.job");
  }
}

const createsAtSlot = process.argv.includes("--at-slot");
await boss.start();
await boss.createQueue(QUEUE);
if (!createsAtSlot) await create(calls.length);
await waitForSlot();
await Promise.all([createsAtSlot && create(INSERT_SIZE), ...Array.from({ length: fetchers }, fetcher)]);
console.log("done");
