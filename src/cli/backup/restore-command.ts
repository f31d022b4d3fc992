/**
 * Implements `quorate backup restore`. Before the first slot serves requests, the command enables
 * permissions on nodes with TLS, as `cluster init` does, and applies the backup's settings and users.
 */
import { retryFirstCall, withCallRetries } from '../../backup/restoring/call-retries.js';
import { rejectEarlyExpiry, type ExpiryFlags } from '../../backup/restoring/log-times.js';
import type { Manifest } from '../../backup/format/manifest.js';
import type { QuorateClient } from '../../client/index.js';
import { slotCount } from '../../slots/slot.js';
import { withClient } from '../options.js';
import { formatBytes, formatCount, printJson } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { checkClock, type ClockFlags } from './check-clock.js';
import { withChosenState, type ChosenState, type StateFlags } from './choose-state.js';
import { progressBarOptions, openRepository, summarizeBackup } from './repository-commands.js';
import {
  createCluster,
  previewRestore,
  restoreBackup,
  type RestoreOptions,
} from '../../backup/restoring/restore.js';
import {
  applyConfiguration,
  confirmPermissions,
  enablePermissions,
  parseLayout,
  reportedRetries,
  type ConfigurationFlags,
  type LayoutFlags,
} from './new-cluster.js';

export interface RestoreFlags
  extends LayoutFlags, ConfigurationFlags, StateFlags, ClockFlags, ExpiryFlags {
  readonly dryRun?: boolean;
}

export async function runRestore(
  path: string,
  name: string | undefined,
  flags: RestoreFlags,
): Promise<void> {
  const options = parseLayout(flags);
  const findBegunRestore = (): Promise<string | undefined> =>
    withClient(flags, async (client) => {
      const { restoredFrom } = await retryFirstCall(() => client.topology(), options);
      return restoredFrom || undefined;
    });
  const request = { name, at: flags.at, point: flags.point, findBegunRestore };
  await withChosenState(await openRepository(path), request, async (state) => {
    const check = { ...flags, endpoints: options.endpoints, takenMs: state.manifest.takenMs };
    await withClient(flags, (client) => checkClock(client, check));
    const logTimesMs = state.manifest.slots.map(({ logTimeMs }) => logTimeMs);
    rejectEarlyExpiry(logTimesMs, state.repository.clock.wallMs(), flags);
    await (flags.dryRun === true ? previewState : restoreState)(state, options, flags);
  });
}

async function previewState(
  { repository: _, manifest, ...choice }: ChosenState,
  options: RestoreOptions,
  flags: RestoreFlags,
): Promise<void> {
  const { clusterId, continues } = await withClient(flags, (client) =>
    previewRestore(client, manifest, options),
  );
  const { backup, taken, keys, bytes } = summarizeBackup(manifest);
  const { shards, replicas } = options;
  if (flags.output === 'json') {
    const state = { backup, taken, sourceClusterId: manifest.clusterId, keys, bytes, ...choice };
    printJson({ dryRun: true, ...state, clusterId, shards, replicas, continues });
    return;
  }
  console.log(
    `would restore ${describeState(manifest, choice)}\n` +
      `would ${continues ? 'continue the restore of' : 'create'} cluster '${clusterId}' with --shards ${shards} ` +
      `--replicas ${replicas}; nothing was changed`,
  );
}

/** Describes a state for a dry run. For a restore point, it shows the time that selects this point with `--at`. */
export function describeState(manifest: Manifest, choice: Pick<ChosenState, 'point'>): string {
  const { backup, keys, bytes } = summarizeBackup(manifest);
  const { clusterId, takenMs, cutEndMs = takenMs } = manifest;
  const time = new Date(choice.point === undefined ? takenMs : cutEndMs).toISOString();
  return `${nameState(backup, choice)} of cluster '${clusterId}', taken at ${time}: ${formatCount(keys)} keys, ${formatBytes(bytes)}`;
}

function nameState(backup: string, { point }: Pick<ChosenState, 'point'>): string {
  return point === undefined ? `backup ${backup}` : `point ${point}`;
}

async function restoreState(
  { repository, manifest, ...choice }: ChosenState,
  options: RestoreOptions,
  flags: RestoreFlags,
): Promise<void> {
  const first = await enablePermissions(flags, (client) =>
    createCluster(client, manifest, options),
  );
  const authenticatedFlags = { ...flags, ...(first && { authToken: first.token }) };
  const { clusterId } = await withClient(authenticatedFlags, async (client) => {
    await confirmPermissions(client, flags, manifest.configuration, first);
    let bar: ReturnType<typeof startProgressBar> | undefined;
    return restoreBackup(client, repository, manifest, {
      ...options,
      beforeImport: async ({ shards }) => {
        if (flags.dataOnly !== true) await restoreConfiguration(client, shards, manifest, flags);
        if (process.stderr.isTTY) bar = startProgressBar(slotCount, progressBarOptions);
      },
      onProgress: ({ slots }) => bar?.update(slots),
    }).finally(() => bar?.stop());
  });
  const { backup, keys, bytes } = summarizeBackup(manifest);
  const subject = nameState(backup, choice);
  if (flags.output === 'json')
    printJson({ backup, clusterId, keys, bytes, ...choice, ...(first && { first }) });
  else
    console.log(
      `cluster '${clusterId}' has ${subject}: ${formatCount(keys)} keys, ${formatBytes(bytes)}`,
    );
}

async function restoreConfiguration(
  client: QuorateClient,
  shards: readonly { readonly shardId: number }[],
  { id, configuration }: Manifest,
  flags: RestoreFlags,
): Promise<void> {
  if (configuration === undefined) {
    console.error(`backup ${id} holds no settings, roles, users or tokens: recreate them`);
    return;
  }
  // Once a key is served, an earlier attempt has got past this step. Repeating it would undo what
  // an operator has changed since, such as the removal of a user.
  const retrying = withCallRetries(client, reportedRetries);
  const figures = await Promise.all(
    shards.map(({ shardId }) => retrying.shardFigures({ shardId })),
  );
  const hasServed = figures.some(({ keys }) => keys > 0);
  await applyConfiguration(client, configuration, flags, hasServed);
}
