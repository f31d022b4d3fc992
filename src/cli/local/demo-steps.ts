/**
 * The steps that both demos share: loading the sample records, reading them back, and restarting a
 * node.
 */
import { createReadStream, readFileSync, statSync } from 'node:fs';
import type { SingleBar } from 'cli-progress';
import type { QuorateClient } from '../../client/index.js';
import { findUp } from '../../config/find-up.js';
import { loadDump, parseDumpLine } from '../kv/load-dump.js';
import type { LocalCluster } from '../../testing/local-cluster.js';
import { claimPorts } from '../../testing/ports.js';
import { Unhealthy } from '../output.js';
import { paint, startProgressBar } from '../terminal.js';

const defaultBasePort = 7400;

export function printStep(text: string): void {
  console.log(`${paint.cyan('==')} ${text}`);
}

export function findSampleFile(): string {
  return findUp('test/data/packages-1000.jsonl');
}

export function readSampleRecords(file: string): Map<string, Uint8Array> {
  const lines = readFileSync(file, 'utf8').trimEnd().split('\n');
  const items = lines.map((line, at) => parseDumpLine(line, at + 1));
  return new Map(items.map(({ key, value }) => [Buffer.from(key).toString('utf8'), value]));
}

/** Starts a bar that appears only on a terminal, and is erased when its step ends. */
export function createProgressBar(total: number, what: string): SingleBar {
  return startProgressBar(total, {
    format: `   {bar} {percentage}% {value}/{total} ${what}, {duration} s`,
    clearOnComplete: true,
    stream: process.stdout,
  });
}

export async function loadWithProgress(
  client: QuorateClient,
  file: string,
  total: number,
): Promise<void> {
  const started = performance.now();
  const shown = createProgressBar(total, 'written');
  const { records } = await loadDump(client, createReadStream(file), {
    onProgress: (progress) => {
      shown.update(progress.records);
    },
  });
  shown.stop();
  const seconds = (performance.now() - started) / 1000;
  console.log(`   ${records} records, ${statSync(file).size} bytes in ${seconds.toFixed(2)} s`);
}

export async function verifyStoredRecords(
  client: QuorateClient,
  records: ReadonlyMap<string, Uint8Array>,
): Promise<void> {
  const shown = createProgressBar(records.size, 'read');
  const missing: string[] = [];
  let pending: Promise<void>[] = [];
  for (const [key, value] of records) {
    pending.push(
      client.get({ key: Buffer.from(key, 'utf8') }).then((reply) => {
        if (!reply.kv || Buffer.compare(reply.kv.value, value) !== 0) missing.push(key);
        shown.increment();
      }),
    );
    if (pending.length >= 64) {
      await Promise.all(pending);
      pending = [];
    }
  }
  await Promise.all(pending);
  shown.stop();
  if (missing.length > 0)
    throw new Unhealthy(
      `${missing.length} records are lost or changed, the first is ${missing[0]}`,
    );
  console.log(`   read back ${records.size} records, all unchanged`);
}

export async function restartAndCatchUp(
  cluster: LocalCluster,
  node: number,
  shard: number,
): Promise<void> {
  const started = performance.now();
  cluster.startNode(node);
  await cluster.waitFor(`node ${node} caught up`, 30_000, async () => {
    const [own, leader] = await Promise.all([cluster.status(node), cluster.leader(shard)]);
    const mine = own?.groups.find((group) => group.groupId === shard);
    const led = leader === undefined ? undefined : await cluster.status(leader);
    const theirs = led?.groups.find((group) => group.groupId === shard);
    return mine !== undefined && theirs !== undefined && mine.appliedIndex >= theirs.commitIndex;
  });
  console.log(`   caught up after ${Math.round(performance.now() - started)} ms`);
}

/**
 * Finds a base port for `nodes` nodes, trying 7400, 7500 and so on. Returns 0, meaning any free
 * ports, if all are taken.
 */
export async function findFreeBasePort(nodes: number): Promise<number> {
  for (let base = defaultBasePort; base < defaultBasePort + 1000; base += 100) {
    const ports = Array.from({ length: nodes }, (_, n) =>
      [0, 1, 2].map((at) => base + n * 10 + at),
    ).flat();
    if (await claimPorts(ports)) return base;
  }
  return 0;
}
