/**
 * Implements `quorate redis import URL --follow`: copies each primary of the source, applies
 * their later writes, and ends when the user asks for it and the source is no longer written.
 */
import { setTimeout } from 'node:timers/promises';
import { formatAddress } from '../../../config/address.js';
import { sumBy } from '../../../runtime/collections.js';
import { countNoun, formatBytes, formatTextOrBase64, UsageError } from '../../output.js';
import { isCluster, type RedisConnection, type ServerOptions } from '../connection.js';
import { withImportSession, type ImportRequest } from '../import-session.js';
import { KeySelection } from '../key-selection.js';
import { formatKeyCount, formatReport, reportImport } from '../report.js';
import { findSkippedData } from '../skipped-keys.js';
import { SnapshotImport } from '../snapshot-import.js';
import { RedisStore } from '../store.js';
import type { FollowContext } from './follow-context.js';
import { HistoryLost, reshardingCause, type FollowedServer } from './followed-server.js';
import { NotifiedServer } from './notifications/notified-server.js';
import { copyByScanning } from './notifications/scan-copy.js';
import { ReplicatedServer, type ReplicationSettings } from './replicated-server.js';
import { UserConsole } from './user-console.js';

/** The import ends only if no client writes to the source for this long. */
const quietMs = 1000;
const statusIntervalMs = 250;

/** How the import learns of the source's writes. */
export type FollowMethod =
  | ({ readonly kind: 'replication' } & ReplicationSettings)
  | { readonly kind: 'notifications'; readonly mayProbe: boolean };

/** The primaries of the source, and the steps in which the methods differ. */
interface FollowedSource {
  readonly servers: readonly FollowedServer[];
  /** The name of the first copy in the output. */
  readonly copyName: string;
  readonly makeFirstCopy: () => Promise<void>;
  readonly formatBacklog: (backlog: number) => string;
}

export function runFollowingImport(
  request: ImportRequest<ServerOptions>,
  method: FollowMethod,
): Promise<void> {
  const { source } = request;
  return withImportSession('start it again with --replace --delete', async (session) => {
    const from = await session.open(source);
    const to = await session.openTarget(request.targets);
    const [target, selection] = [new RedisStore(to), await KeySelection.create(request, to)];
    const run = new SnapshotImport(target, selection, { ...request, replaces: true });
    if (!request.replaces) await requireEmptyTarget(run, selection);
    const slotOwners = await readSlotOwners(from);
    const user = new UserConsole();
    const followed = createFollowedSource(method, {
      request,
      session,
      from,
      target,
      selection,
      run,
      user,
    });
    const { servers } = followed;
    const result = { lastPass: run.stats, isFromSnapshot: true };
    try {
      await followed.makeFirstCopy();
      for (const line of formatReport({ ...result, skipped: run.skipped }, request))
        user.print(`${followed.copyName}: ${line}`);
      await followUntilFinished(followed, user);
    } finally {
      user.close();
      for (const server of servers) server.close();
    }
    if ((await readSlotOwners(from)) !== slotOwners)
      throw new HistoryLost(formatAddress(source), reshardingCause);
    // A key that was rejected in the first copy may have been deleted or replaced since, so the report
    // lists only the keys that are still rejected.
    run.stats.rejected.clear();
    for (const { progress } of servers)
      for (const [name, reason] of progress.rejected)
        run.stats.addRejected(Buffer.from(name, 'latin1'), reason);
    const infos = await from.readInfoOfPrimaries();
    const skipped = { ...run.skipped, ...findSkippedData(infos, [...selection.databases.keys()]) };
    const doubts = {
      sparedDatabases: run.sparedDatabases,
      hasAbandonedCommands: to.hasAbandonedCommands,
    };
    const updates = sumBy(servers, ({ progress }) => progress.updateCount);
    reportImport(formatAddress(source), { ...result, updates, skipped, ...doubts }, request);
  });
}

function createFollowedSource(method: FollowMethod, context: FollowContext): FollowedSource {
  const { request, session, from, target, selection, run, user } = context;
  const { source, concurrency, pattern } = request;
  const primaries = (from.listPrimaryAddresses() ?? [source]).map((address) => ({
    ...source,
    ...address,
  }));
  const options = { target, selection, concurrency, pattern, onOmission: run.noteOmission };
  switch (method.kind) {
    case 'replication': {
      const servers = primaries.map(
        (each) => new ReplicatedServer(each, session, { ...options, ...method }),
      );
      const makeFirstCopy = (): Promise<void> => copySnapshots(servers, run, user);
      return { servers, copyName: 'snapshot', makeFirstCopy, formatBacklog: formatBytes };
    }
    case 'notifications': {
      const servers = primaries.map(
        (each) => new NotifiedServer(each, session, { ...options, ...method }),
      );
      const makeFirstCopy = (): Promise<void> => copyByScanning(servers, context);
      return { servers, copyName: 'scan', makeFirstCopy, formatBacklog: formatKeyCount };
    }
  }
}

/**
 * Throws UsageError if Quorate already has selected keys, because `--follow` could overwrite or delete
 * them.
 */
async function requireEmptyTarget(run: SnapshotImport, selection: KeySelection): Promise<void> {
  const key = await run.findTargetKey(selection.databases.values());
  if (key === undefined) return;
  throw new UsageError(
    `--follow overwrites keys, and Quorate already has some, such as ${formatTextOrBase64(key)}: ` +
      'add --replace, and also --delete if they are left from an earlier import',
  );
}

/** Returns a text that changes whenever a slot of a Redis Cluster gets another primary. */
async function readSlotOwners(from: RedisConnection): Promise<string> {
  if (!isCluster(from.info)) return '';
  type Range = readonly [first: number, last: number, primary: readonly Buffer[]];
  const ranges = (await from.execute('CLUSTER', 'SLOTS')) as readonly Range[];
  return ranges
    .map(([first, last, [, , id]]) => `${first}-${last} ${String(id)}`)
    .sort()
    .join();
}

async function copySnapshots(
  servers: readonly ReplicatedServer[],
  run: SnapshotImport,
  user: UserConsole,
): Promise<void> {
  for (const server of servers) {
    user.print(`waiting for a snapshot of ${server.link.name}`);
    await server.receiveSnapshot((bytes) => user.showStatus(`received ${formatBytes(bytes)}`));
    user.clearStatus();
    await server.checkSnapshot(run);
  }
  await run.prepareTarget();
  for (const server of servers) await server.copySnapshot(run);
}

async function followUntilFinished(source: FollowedSource, user: UserConsole): Promise<void> {
  const { servers } = source;
  const timer = setInterval(() => user.showStatus(describeLag(source)), statusIntervalMs);
  const following = servers.map((server) => server.follow());
  try {
    await Promise.race([...following, waitForFinish(servers, user)]);
  } finally {
    clearInterval(timer);
    for (const server of servers) server.close();
    // The rounds in flight must end before an application may write to Quorate.
    await Promise.allSettled(following);
  }
}

/** Resolves once the user has asked to finish, Quorate has every write, and no more arrive. */
async function waitForFinish(servers: readonly FollowedServer[], user: UserConsole): Promise<void> {
  const catchUp = (): Promise<number[]> => Promise.all(servers.map((server) => server.catchUp()));
  for (let state = 'following'; ;) {
    await user.waitForRequest(`${state}: to finish, stop the writers and then`);
    const [positions] = await Promise.all([catchUp(), setTimeout(quietMs)]);
    await catchUp();
    const write = servers
      .map(({ progress }) => progress.lastWrite)
      .find((each, at) => each !== undefined && each.position > (positions[at] ?? 0));
    if (write === undefined) return;
    state = `a client still writes to the source (${formatTextOrBase64(write.key)})`;
  }
}

function describeLag({ servers, formatBacklog }: FollowedSource): string {
  const seconds = Math.max(...servers.map(({ progress }) => progress.lagMs)) / 1000;
  const waiting = formatBacklog(sumBy(servers, ({ progress }) => progress.backlog));
  const updates = sumBy(servers, ({ progress }) => progress.updateCount);
  const rejectedCount = sumBy(servers, ({ progress }) => progress.rejected.size);
  const problem = rejectedCount === 0 ? '' : `, ${formatKeyCount(rejectedCount)} not copied`;
  return `lag ${seconds.toFixed(1)} s (${waiting}), ${countNoun(updates, 'update')}${problem}`;
}
