/** Describes and opens the clusters of three nodes that scripts/record-cluster.ts has recorded. */
import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../src/client/index.js';
import { LocalCluster, type LocalClusterOptions } from '../../src/testing/local-cluster.js';
import { patientTimers, text, type RunningCluster } from '../processes/support/fixture.js';
import { warmHosts } from '../processes/support/node-hosts.js';
import { shareClock, unpackArchive } from './recorded-directory.js';
import { releaseCommits, type Version } from './released-versions.js';

/**
 * The client port of node 1 in each scenario. The data contains the addresses, and at level 3 a node
 * cannot change them. Test files run in parallel, so only scenarios of one file share their ports.
 */
const basePorts = {
  killed: 8517,
  frozen: 8517,
  'handed-over': 8517,
  'damaged-collections': 8717,
} as const;

export type Scenario = keyof typeof basePorts;

export const startMsMax = 180_000;
/** The archive holds this file beside the directories of the nodes. */
export const recordFile = 'recorded.json';
/** The recorded migrations move these slots from shard 1 to shard 2, and were killed in their first batch. */
export const migratedSlots = { first: 0, last: 299 } as const;

/** What the clients of the release have written. */
export interface RecordedWrites {
  readonly values: Readonly<Record<string, string>>;
  /** The last acknowledged value of each counter. One more increment was in flight at the kill. */
  readonly counters: Readonly<Record<string, number>>;
}

export interface RecordedCluster extends RecordedWrites {
  /** The wall-clock time at which the last node had stopped. */
  readonly recordedMs: number;
}

export interface OpenedCluster extends RunningCluster {
  readonly recorded: RecordedCluster;
}

export function formatArchiveName(version: Version, scenario: string): string {
  return `${releaseCommits[version]}.${scenario}`;
}

export function buildClusterOptions(scenario: Scenario, directory: string): LocalClusterOptions {
  return {
    nodes: 3,
    directory,
    basePort: basePorts[scenario],
    redis: true,
    startMsMax,
    flags: { ...patientTimers, 'segment-mib': '1' },
  };
}

/** Unpacks a copy of a recording, but starts no node. The nodes' clock continues from its end. */
export async function prepareRecordedCluster(
  version: Version,
  scenario: Scenario,
): Promise<OpenedCluster> {
  const directory = unpackArchive(formatArchiveName(version, scenario));
  const recorded = JSON.parse(readFileSync(join(directory, recordFile), 'utf8')) as RecordedCluster;
  const cluster = await LocalCluster.prepare({
    ...buildClusterOptions(scenario, directory),
    isTemporary: true,
    launcher: warmHosts,
    environment: shareClock(recorded.recordedMs),
  });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
  const stop = (): Promise<void> => {
    client.close();
    return cluster.stop();
  };
  return { recorded, cluster, client, directory, stop };
}

/** Starts some nodes, and waits until every group has a leader. It sends no command. */
export async function startNodes(cluster: LocalCluster, nodes = cluster.ids): Promise<void> {
  for (const node of nodes) cluster.startNode(node);
  await cluster.waitUntilReady(startMsMax);
}

/** Checks that every acknowledged write of the recording is there, and returns the values of all keys. */
export async function expectRecordedWrites(
  { recorded }: OpenedCluster,
  client: QuorateClient,
): Promise<ReadonlyMap<string, string>> {
  const found = new Map<string, string>();
  for await (const { kvs = [] } of client.scan({}))
    for (const { key, value } of kvs) found.set(String(text(key)), String(text(value)));
  const expected = new Map(Object.entries(recorded.values));
  for (const [key, acknowledged] of Object.entries(recorded.counters)) {
    expect(Number(found.get(key)), key).to.be.within(acknowledged, acknowledged + 1);
    expected.set(key, String(found.get(key)));
  }
  expect(Object.fromEntries(found)).to.deep.equal(Object.fromEntries(expected));
  return found;
}
