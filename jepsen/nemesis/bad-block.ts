/**
 * Flips a bit in a table of one node, or of two at once, while other faults go on. The nodes must keep
 * running, and must never return wrong data. The fault ends when each of them has renewed its state.
 */
import { closeSync, openSync, readdirSync, readSync, statSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { MiB } from '../../src/runtime/bytes.js';
import { rpc } from '../../src/wire/rpc.js';
import { RocksEngine } from '../../storage/index.js';
import type { Random } from '../random.js';
import { pollUntil } from '../shell.js';
import {
  formatNodeNames,
  readAllReplicas,
  releaseNodes,
  reserveNodes,
  tryRequest,
  type Fault,
  type Nemesis,
  type NemesisContext,
} from './nemesis.js';

/** A renewal needs a moment in which the other faults leave all voters of its groups running. */
const renewalMsMax = 400_000;
const pollIntervalMs = 250;

export const badBlockNemesis: Nemesis = {
  name: 'bad-block',
  holdMs: [3000, 10_000],
  gapMs: [3000, 10_000],
  probe: () => Promise.resolve(undefined),
  inject: injectBadBlocks,
};

async function injectBadBlocks(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster, violations } = context;
  const nodes = reserveNodes(context, random.shuffled(context.nodes), random.pick([1, 1, 2]));
  if (nodes.length === 0) return undefined;
  const places: string[] = [];
  for (const node of nodes) {
    await cluster.kill(node);
    const directory = join(cluster.node(node).directory, 'state');
    // Opening the engine moves its WAL into a table.
    await (await RocksEngine.open({ directory, memoryBytesMax: 32 * MiB })).close();
    places.push(flipBitInTable(directory, random));
    cluster.startNode(node);
  }
  const damagedAtMs = Date.now();
  let hasFailedRead = false;
  const isRenewed = async (node: number): Promise<boolean> => {
    const { renewal } = (await cluster.status(node)) ?? {};
    hasFailedRead ||= renewal?.phase === 'waiting';
    if (renewal && renewal.renewedMs >= damagedAtMs)
      return renewal.phase === 'verifying' || renewal.phase === 'done';
    // A node renews by itself only once a day, and only if something has read the block.
    await tryRequest(() =>
      cluster.admin.at(cluster.node(node).clientAddress, rpc.renewState, {}, {}),
    );
    return false;
  };
  return {
    what: `a flipped bit in ${places.join(' and ')}`,
    target: formatNodeNames(nodes),
    heal: async () => {
      for (const node of nodes) await readAllReplicas(context, node);
      const renewed = await Promise.all(
        nodes.map((node) => pollUntil(renewalMsMax, () => isRenewed(node), pollIntervalMs)),
      );
      if (renewed.includes(false))
        violations.push(`${formatNodeNames(nodes)} did not renew the state`);
      releaseNodes(context, nodes);
    },
    verifyEffect: () => Promise.resolve(hasFailedRead),
  };
}

function flipBitInTable(directory: string, random: Random): string {
  const name = random.pick(readdirSync(directory).filter((each) => each.endsWith('.sst')));
  const at = random.integer(0, statSync(join(directory, name)).size - 1);
  const file = openSync(join(directory, name), 'r+');
  const byte = Buffer.alloc(1);
  readSync(file, byte, 0, 1, at);
  writeSync(file, Buffer.of(byte.readUInt8() ^ (1 << random.integer(0, 7))), 0, 1, at);
  closeSync(file);
  return `${name} at ${at}`;
}
