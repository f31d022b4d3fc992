/**
 * Submits commands to the metadata group for the CLI, and follows the long-running operations that
 * they start.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { OperationInfo } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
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

/**
 * Prints the progress of an operation until it finishes. Rejects with Unhealthy (exit code 3)
 * unless it succeeds.
 */
export async function followOperation(
  client: QuorateClient,
  flags: ClientFlags,
  { operation: id }: IssuedIds,
): Promise<void> {
  let shown = '';
  for (;;) {
    const operation = await fetchOperation(client, id);
    const { what, state, progress } = operation;
    const line = flags.output === 'json' ? JSON.stringify(operation) : `${state}: ${progress}`;
    if (line !== shown) console.log(line);
    shown = line;
    if (state === 'done') return;
    if (state !== 'running') throw new Unhealthy(`${what}: ${state}: ${progress}`);
    await sleep(pollIntervalMs);
  }
}

async function fetchOperation(
  client: QuorateClient,
  id: number | undefined,
): Promise<OperationInfo> {
  const { operations } = await client.topology();
  const found = operations.find(({ operationId }) => operationId === id);
  if (found !== undefined) return found;
  throw new Error(
    `operation ${String(id)} is unknown: it ended long ago; see quorate cluster status`,
  );
}
