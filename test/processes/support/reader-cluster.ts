/** Starts three voters and a read replica, and checks that the read replica has what a test has written. */
import { bytes, startCluster, type ClusterOptions, type RunningCluster } from './fixture.js';
import { QuorateCommand } from './quorate-command.js';

/** The number of the read replica in the launcher. */
export const reader = 4;
export const waitMs = 120_000;

export interface ReaderCluster extends RunningCluster {
  /** Runs CLI commands against the voters. */
  readonly quorate: QuorateCommand;
  /** Writes a few new keys, of which the first is `key-0`. Each has its name as its value. */
  writeKeys(): Promise<void>;
  /** Waits until the reader is ready, holds every key, and is a voter in no shard. */
  waitUntilComplete(): Promise<void>;
}

export async function startReaderCluster(options: ClusterOptions): Promise<ReaderCluster> {
  const running = await startCluster({ ...options, startMsMax: waitMs });
  const { cluster } = running;
  const quorate = new QuorateCommand(cluster.endpoints);
  let written = 0;

  async function writeKeys(): Promise<void> {
    const keys = Array.from({ length: 3 }, () => bytes(`key-${written++}`));
    await Promise.all(keys.map((key) => running.client.put({ key, value: key })));
  }

  function waitUntilComplete(): Promise<void> {
    return cluster.waitFor('the reader has all data', waitMs, async () => {
      const { groups = [], nodeId = 0 } = (await cluster.status(reader)) ?? {};
      const { shards } = await running.client.topology();
      return (
        groups.length === shards.length &&
        groups.every(
          ({ voters, readers }) => voters.length === 3 && readers?.join() === `${nodeId}`,
        ) &&
        groups.reduce((sum, { keys }) => sum + keys, 0) === written &&
        (await fetch(`http://${cluster.node(reader).httpAddress}/readyz`)).ok
      );
    });
  }

  try {
    await writeKeys();
    await cluster.addReader();
  } catch (error) {
    await running.stop();
    throw error;
  }
  return { ...running, quorate, writeKeys, waitUntilComplete };
}
