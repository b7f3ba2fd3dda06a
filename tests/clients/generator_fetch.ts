// Manages tasks with a client from OpenAPI Generator's `typescript-fetch`, and prints what it has read.
import { Configuration, RunsApi, TasksApi } from "./generated";

declare const process: { env: Record<string, string> };

const configuration = new Configuration({ basePath: process.env.PUNCTUAL_URL, accessToken: process.env.PUNCTUAL_KEY });
const tasks = new TasksApi(configuration);
const common = { target: "debug.echo", labels: { client: "generated" } };

async function main() {
  const once = await tasks.tasksCreate({ task: { ...common, args: [42], schedule: { type: "once", _in: 3600 } } });
  const cron = await tasks.tasksCreate({
    task: {
      ...common,
      schedule: { type: "cron", expression: "0 7 * * *", timezone: "Europe/Paris" },
      retry: { maxAttempts: 5, maxLost: 1 },
      maxRuns: 9,
      priority: 7,
    },
  });

  await tasks.tasksIndex();
  const page = await tasks.tasksIndex({ label: ["client:generated"] });

  const taskId = cron.id!; // only a dry run has no ID
  await tasks.tasksChange({ taskId, taskChange: { retry: { backoff: 60 } } });
  await tasks.tasksChange({ taskId, taskChange: { schedule: { type: "cron", expression: "0 8 * * *" } } });

  const started = await tasks.tasksRun({ taskId: once.id! });
  const run = await new RunsApi(configuration).runsShow({ runId: started.id, wait: 30 });
  await tasks.tasksDelete({ taskId: once.id! });

  const listed = page.items.map((task) => task.schedule.type);
  console.log(JSON.stringify({ listed, state: run.state, result: run.result }));
}

main();
