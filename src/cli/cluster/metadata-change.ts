/**
 * Submits commands to the metadata group for the CLI, and follows the long-running operations that
 * they start.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { OperationInfo, TopologyReply } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../runtime/errors.js';
import type { ClientFlags } from '../options.js';
import { printJson, Unhealthy } from '../output.js';
import type { IssuedIds } from '../../../proto/issued-ids.js';

const pollIntervalMs = 500;

/**
 * Submits a command to the metadata group, prints the result, and returns the ids of whatever it
 * created, such as shards or migrations. With a non-zero `ifVersion`, the command applies only if
 * the cluster map has that version.
 */
export async function submitMetadataChange(
  client: QuorateClient,
  flags: ClientFlags,
  command: object,
  ifVersion = 0,
): Promise<IssuedIds> {
  const { changed, version, issued } = await client.changeCluster(command, { ifVersion });
  const ids = JSON.parse(issued) as IssuedIds;
  if (flags.output === 'json') {
    printJson({ changed, version, issued: ids });
    return ids;
  }
  const given = Object.entries(ids).map(([name, id]) => `, ${name} ${formatIds(id)}`);
  // If nothing changed but an operation id is returned, an earlier attempt of this command started
  // the operation, and its reply was lost.
  const unchangedText = ids.operation === undefined ? 'nothing to change' : 'ok, started before';
  console.log(`${changed ? 'ok' : unchangedText}, map version ${version}${given.join('')}`);
  return ids;
}

/** Formats ids compactly, such as '3', '3 to 9' or '1, 4, 5'. */
function formatIds(ids: number | readonly number[]): string {
  if (typeof ids === 'number') return String(ids);
  const [first = 0, last = first] = [ids[0], ids.at(-1)];
  return ids.length > 3 && last - first === ids.length - 1 ? `${first} to ${last}` : ids.join(', ');
}

/**
 * Submits a metadata command and prints the result, for callers that do not need the issued ids.
 */
export async function applyMetadataChange(
  ...given: Parameters<typeof submitMetadataChange>
): Promise<void> {
  await submitMetadataChange(...given);
}

/** Returns the reason why the metadata leader has told a command to wait, and rethrows any other error. */
export function describeWait(error: unknown): string {
  if (error instanceof KvError && error.code === 'KV_MOVING') return error.message;
  throw error;
}

/** Like `applyMetadataChange`, but goes on for as long as the command must wait, and prints why. */
export async function applyWhenSafe(
  client: QuorateClient,
  flags: ClientFlags,
  command: object,
): Promise<void> {
  for (let shown = ''; ; await sleep(pollIntervalMs)) {
    const reason = await applyMetadataChange(client, flags, command).catch(describeWait);
    if (reason === undefined) return;
    if (reason !== shown) console.error(`waiting: ${reason}`);
    shown = reason;
  }
}

/**
 * Prints the progress of an operation until it finishes. Rejects with Unhealthy (exit code 3)
 * unless it succeeds.
 *
 * The cluster keeps the 100 ended operations that started last. A long one, such as a drain with
 * more moves than that, therefore vanishes as it ends, and `hasSucceeded` must tell its outcome.
 */
export async function followOperation(
  client: QuorateClient,
  flags: ClientFlags,
  { operation: id = 0 }: IssuedIds,
  hasSucceeded: (topology: TopologyReply) => boolean,
): Promise<void> {
  let shown = '';
  let operation: Partial<OperationInfo> = { operationId: id };
  for (;;) {
    const topology = await client.topology();
    operation = topology.operations.find(({ operationId }) => operationId === id) ?? {
      ...operation,
      ...(hasSucceeded(topology)
        ? { state: 'done', progress: 'it has reached its goal' }
        : { state: 'failed', progress: 'it ended before its goal: see quorate cluster status' }),
    };
    const { what = `operation ${id}`, state, progress } = operation;
    const line = flags.output === 'json' ? JSON.stringify(operation) : `${state}: ${progress}`;
    if (line !== shown) console.log(line);
    shown = line;
    if (state === 'done') return;
    if (state !== 'running') throw new Unhealthy(`${what}: ${state}: ${progress}`);
    await sleep(pollIntervalMs);
  }
}

/** Returns true if the node has no replicas and gets no new ones. */
export function isDrained({ nodes, shards, metadataNodes }: TopologyReply, id: number): boolean {
  const state = nodes.find(({ nodeId }) => nodeId === id)?.state;
  const hasReplicas = metadataNodes.includes(id) || shards.some((each) => each.nodes.includes(id));
  return (state === 'draining' || state === 'removed') && !hasReplicas;
}
