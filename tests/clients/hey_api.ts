// Manages tasks with a client from @hey-api/openapi-ts, and prints what it has read.
import { runsShow, tasksChange, tasksCreate, tasksDelete, tasksIndex, tasksRun } from "./generated";
import { client } from "./generated/client.gen";

declare const process: { env: Record<string, string> };

client.setConfig({ baseUrl: process.env.PUNCTUAL_URL, auth: process.env.PUNCTUAL_KEY });
const common = { target: "debug.echo", labels: { client: "generated" } };
const throwOnError = true;

async function main() {
  const { data: once } = await tasksCreate({
    body: { ...common, args: [42], schedule: { type: "once", in: 3600 } },
    throwOnError,
  });
  const { data: cron } = await tasksCreate({
    body: {
      ...common,
      schedule: { type: "cron", expression: "0 7 * * *", timezone: "Europe/Paris" },
      retry: { max_attempts: 5, max_lost: 1 },
      max_runs: 9,
      priority: 7,
    },
    throwOnError,
  });

  const { data: page } = await tasksIndex({ query: { label: ["client:generated"] }, throwOnError });

  const path = { task_id: cron.id! }; // only a dry run has no ID
  await tasksChange({ path, body: { retry: { backoff: 60 } }, throwOnError });
  await tasksChange({ path, body: { schedule: { type: "cron", expression: "0 8 * * *" } }, throwOnError });

  const { data: started } = await tasksRun({ path: { task_id: once.id! }, throwOnError });
  const { data: run } = await runsShow({ path: { run_id: started.id }, query: { wait: 30 }, throwOnError });
  await tasksDelete({ path: { task_id: once.id! }, throwOnError });

  const listed = page.items.map((task) => task.schedule.type);
  console.log(JSON.stringify({ listed, state: run.state, result: run.result }));
}

main();
