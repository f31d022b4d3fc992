/**
 * Implements `quorate recover list`, `plan` and `apply`, which work on the data directories of
 * stopped nodes.
 */
import { randomInt } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { z } from 'zod';
import { readContradiction, removeContradiction } from '../../config/contradiction.js';
import { becomeDataOwner, explainDataError } from '../../config/node-directory-owner.js';
import { Identity } from '../../config/identity.js';
import { hasFeature } from '../../config/level.js';
import {
  createGeneration,
  findPlanTimeMs,
  generationRandomBound,
  planRecovery,
  type PlannedRecovery,
  type ReplicaListing,
} from '../../group/recovery-plan.js';
import type { StoppedNode } from '../../group/stopped-node.js';
import {
  Unhealthy,
  UsageError,
  printJson,
  printTable,
  printWarning,
  type OutputFormat,
} from '../output.js';
import { MetaMachine } from '../../meta/meta-machine.js';
import { messageOf } from '../../runtime/errors.js';
import {
  encodeAdvanceCommand,
  encodeFloorCommand,
} from '../../shard/apply/codecs/command-codec.js';
import { requireClockAfter, toRevisionFloor } from '../../slots/revision-floor.js';
import { pinSlotMax } from '../../slots/slot.js';

const formatVersion = 1;
const metadataGroup = 0;

const nonNegativeInt = z.number().int().nonnegative();
const replicaListingSchema = z.strictObject({
  version: z.literal(formatVersion),
  clusterId: z.string(),
  nodeId: nonNegativeInt,
  /** The group in which a leader has contradicted this node, if that has stopped it. */
  contradictedGroup: nonNegativeInt.optional(),
  /** The cluster level, if this node has a usable replica of the metadata group. */
  level: nonNegativeInt.optional(),
  /** The time of the listing on the node's machine, in Unix milliseconds. */
  listedMs: nonNegativeInt.optional(),
  replicas: z.array(
    z.strictObject({
      group: nonNegativeInt,
      replica: nonNegativeInt,
      node: nonNegativeInt,
      generation: nonNegativeInt,
      term: nonNegativeInt,
      lastIndex: nonNegativeInt,
      lastTerm: nonNegativeInt,
      termRuns: z.array(z.strictObject({ from: nonNegativeInt, term: nonNegativeInt })).optional(),
      commitIndex: nonNegativeInt,
      appliedIndex: nonNegativeInt,
      majorities: z.array(z.array(nonNegativeInt)),
      members: z.array(z.strictObject({ replica: nonNegativeInt, node: nonNegativeInt })),
      usable: z.boolean(),
      reason: z.string(),
    }),
  ),
});
const planSchema = z.strictObject({
  version: z.literal(formatVersion),
  clusterId: z.string(),
  /** The highest cluster level of any listing, or 0 if none has one. */
  level: nonNegativeInt.default(0),
  recoveries: z.array(
    z.strictObject({
      group: nonNegativeInt,
      replica: nonNegativeInt,
      node: nonNegativeInt,
      generation: nonNegativeInt,
      lastIndex: nonNegativeInt,
      lastTerm: nonNegativeInt,
      lost: z.array(nonNegativeInt),
    }),
  ),
});

const dataLossWarning = [
  'WARNING: this gives up all data that only the lost nodes had. Acknowledged writes may be lost, and',
  'failed writes may take effect. Linearizability does not hold across the recovery: later reads may',
  'miss what earlier reads returned. Never start the lost nodes where they cannot reach the recovered',
  'ones: a majority of the lost nodes would serve the old state.',
].join('\n');

async function withStoppedNode<T>(
  directory: string,
  run: (node: StoppedNode, identity: ReturnType<typeof Identity.read>, path: string) => Promise<T>,
): Promise<T> {
  const { StoppedNode: Stopped } = await import('../../group/stopped-node.js');
  // Even a listing writes, because RocksDB replaces some of its files whenever it opens them.
  const path = becomeDataOwner({ directory, warn: printWarning });
  let node: StoppedNode | undefined;
  try {
    const identity = Identity.read(path);
    node = await Stopped.open(path, identity.nodeId);
    return await run(node, identity, path);
  } catch (error) {
    throw explainDataError(error, path);
  } finally {
    await node?.close();
  }
}

export async function runList(flags: {
  readonly dataDirectory: string;
  readonly output: OutputFormat;
}): Promise<void> {
  await withStoppedNode(flags.dataDirectory, async (node, { clusterId, nodeId }, path) => {
    const replicas = await node.list();
    const contradictedGroup = readContradiction(path)?.group;
    if (contradictedGroup !== undefined) printWarning(describeStop(nodeId, contradictedGroup));
    if (flags.output === 'json') {
      const metadata = await node.replay(metadataGroup, (...at) => new MetaMachine(...at));
      const facts = { level: metadata?.topology.level, listedMs: Date.now(), contradictedGroup };
      printJson({ version: formatVersion, clusterId, nodeId, ...facts, replicas });
      return;
    }
    printTable(
      ['group', 'replica', 'gen', 'term', 'last', 'commit', 'applied', 'members', ''],
      replicas.map((each) => [
        formatGroupName(each.group),
        String(each.replica),
        String(each.generation),
        String(each.term),
        `${each.lastIndex} (term ${each.lastTerm})`,
        String(each.commitIndex),
        String(each.appliedIndex),
        each.members.map((member) => `${member.replica}@${member.node}`).join(' '),
        each.usable ? '' : `not usable: ${each.reason}`,
      ]),
    );
  });
}

export function runPlan(
  files: readonly string[],
  flags: {
    readonly force?: boolean;
    readonly giveUpUnusable?: boolean;
    readonly keepContradicted?: boolean;
  },
): void {
  const listings = files.map((file) => readJsonFile(file, replicaListingSchema));
  const [clusterId, ...others] = new Set(listings.map((each) => each.clusterId));
  if (clusterId === undefined || others.length > 0)
    throw new UsageError(
      `the lists come from different clusters: ${[clusterId, ...others].join()}`,
    );
  if (new Set(listings.map(({ nodeId }) => nodeId)).size < listings.length)
    throw new UsageError('two lists come from the same node');
  const { force = false, giveUpUnusable = false, keepContradicted = false } = flags;
  const stops = listings.flatMap(({ nodeId: node, contradictedGroup: group }) =>
    group === undefined ? [] : [{ node, group }],
  );
  if (keepContradicted && stops.length === 0)
    throw new UsageError(
      'no list comes from a node that a leader has contradicted: add its list, or omit --keep-contradicted',
    );
  if (!keepContradicted)
    for (const { node, group } of stops)
      printWarning(`${describeStop(node, group)}: only --keep-contradicted keeps its history`);
  const nowMs = Date.now();
  toRevisionFloor(nowMs);
  for (const { nodeId, listedMs = 0 } of listings)
    requireClockAfter(nowMs, listedMs, `node ${nodeId} was listed`);
  const generation = createGeneration(nowMs, randomInt(generationRandomBound));
  const { recoveries, alive, hopeless, passedOver } = planRecovery(
    listings.flatMap(({ replicas }) => replicas),
    { force, giveUpUnusable, generation, keptNodes: keepContradicted ? stops : [] },
  );
  const level = Math.max(...listings.map((each) => each.level ?? 0));
  printJson({ version: formatVersion, clusterId, level, recoveries });
  for (const each of recoveries) console.error(describeRecovery(each));
  if (alive.length > 0)
    console.error(
      `${alive.map(formatGroupName).join(', ')}: a majority survives, nothing to recover`,
    );
  for (const each of passedOver) console.error(describeUnusableReplica(each));
  if (hopeless.length > 0)
    throw new Unhealthy(`${hopeless.map(formatGroupName).join(', ')}: no listed replica is usable`);
  if (passedOver.length > 0 && !giveUpUnusable)
    throw new Unhealthy(
      'not in the plan: groups whose newest log is in an unusable replica. Repair that replica if you can, ' +
        'e.g. from a copy of its directory; otherwise plan again with --give-up-unusable',
    );
}

export async function runApply(flags: {
  readonly dataDirectory: string;
  readonly plan: string;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
}): Promise<void> {
  const { dryRun = false, yes = false } = flags;
  const { clusterId, level, recoveries } = readJsonFile(flags.plan, planSchema);
  console.error(dataLossWarning);
  if (!yes && !dryRun)
    throw new UsageError(
      'nothing was changed: repeat with --yes to accept the loss, or with --dry-run',
    );
  await withStoppedNode(flags.dataDirectory, async (node, identity, path) => {
    if (identity.clusterId !== clusterId)
      throw new UsageError(
        `this is cluster '${identity.clusterId}', the plan is for '${clusterId}'`,
      );
    const localRecoveries = recoveries.filter((each) => each.node === identity.nodeId);
    const nowMs = Date.now();
    for (const { generation } of localRecoveries)
      requireClockAfter(nowMs, findPlanTimeMs(generation), 'the plan was made');
    const raise = encodeRaiseCommand(level, nowMs);
    // A dry run validates every recovery before the first replica is changed.
    for (const each of localRecoveries) await node.recover(each, true);
    for (const each of localRecoveries) {
      const verdict = await node.recover(
        each,
        dryRun,
        each.group === metadataGroup ? undefined : raise,
      );
      console.log(`${dryRun ? 'would be: ' : ''}${verdict}: ${describeRecovery(each)}`);
    }
    if (
      !hasFeature(level, 'risingTokens') &&
      localRecoveries.some(({ group }) => group !== metadataGroup)
    )
      printWarning(
        'the lists do not show cluster level 9, so slots that are moving or locked keep their revisions: ' +
          'run quorate cluster upgrade and quorate recover advance before clients return',
      );
    const stop = readContradiction(path);
    if (stop === undefined) {
      if (localRecoveries.length === 0)
        console.log('the plan changes nothing on this node: start it');
      return;
    }
    // A plan from before the stop decides nothing about it.
    if (!recoveries.some((each) => each.group === stop.group && each.generation > stop.generation))
      throw new Unhealthy(
        `${describeStop(identity.nodeId, stop.group)}, which this plan does not recover, so it stays ` +
          'stopped: plan again with its list and --keep-contradicted',
      );
    if (!dryRun) removeContradiction(path);
    console.log(`${dryRun ? 'would be: ' : ''}released: node ${identity.nodeId} may start again`);
  });
}

/** Returns the command that takes a recovered shard beyond the revisions of its lost writes. It leaves the log time alone. */
function encodeRaiseCommand(level: number, nowMs: number): Uint8Array {
  return hasFeature(level, 'risingTokens')
    ? encodeFloorCommand(toRevisionFloor(nowMs), 0)
    : encodeAdvanceCommand([{ first: 0, last: pinSlotMax }], 0);
}

function describeStop(node: number, group: number): string {
  return `node ${node} has stopped because a leader contradicted it in ${formatGroupName(group)}`;
}

function describeRecovery({
  group,
  replica,
  node,
  generation,
  lastIndex,
  lost,
}: PlannedRecovery): string {
  const without = lost.length === 0 ? '' : `, without node ${lost.join(', ')}`;
  return (
    `${formatGroupName(group)} continues from replica ${replica} of node ${node} up to entry ${lastIndex}, ` +
    `in generation ${generation}${without}`
  );
}

function describeUnusableReplica({
  group,
  replica,
  node,
  lastIndex,
  lastTerm,
  reason,
}: ReplicaListing): string {
  return (
    `WARNING: ${formatGroupName(group)}: replica ${replica} of node ${node} has the newest log (up to entry ` +
    `${lastIndex} of term ${lastTerm}) but is unusable: ${reason}. Data that only it has would be lost`
  );
}

function formatGroupName(group: number): string {
  return group === 0 ? 'metadata' : `shard ${group}`;
}

function readJsonFile<T>(file: string, schema: z.ZodType<T>): T {
  try {
    return schema.parse(JSON.parse(readFileSync(file, 'utf8')));
  } catch (error) {
    const reason = messageOf(error);
    throw new UsageError(`${file} is not valid: ${reason}`);
  }
}
