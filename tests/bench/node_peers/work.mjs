// The work of a peer, and its HTTP call. `bench/peers.py` describes the input and output.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { createSecureContext } from "node:tls";
import { Agent, request } from "undici";

const [line] = await once(createInterface({ input: process.stdin }), "line");
export const { slot, calls, connections, database, certificate } = JSON.parse(line);
// one context for all connections and the cheapest key exchange; `connections` is the limit for each host
const connect = certificate ? { secureContext: createSecureContext({ ca: readFileSync(certificate), ecdhCurve: "X25519" }) } : {};
const dispatcher = new Agent({ connections, connect });

export function dueAt(data) {
  return new Date((slot + data.delay) * 1000);
}

export async function call(id, data) {
  const headers = { "Content-Type": "application/json", "Idempotency-Key": String(id) };
  const response = await request(data.url, { dispatcher, method: "POST", headers, body: JSON.stringify(data.json) });
  await response.body.text();
}

export async function waitForSlot() {
  console.log("ready");
  await sleep(slot * 1000 - Date.now() + 1);
}
