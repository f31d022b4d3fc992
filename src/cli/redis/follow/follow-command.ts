/**
 * Implements `quorate redis import URL --follow`: copies a snapshot of each primary of the source, applies
 * their later writes, and ends when the user asks for it and the source is no longer written.
 */
import { setTimeout } from 'node:timers/promises';
import { formatAddress } from '../../../config/address.js';
import { formatBytes, formatTextOrBase64, UsageError } from '../../output.js';
import { isCluster, type RedisConnection, type ServerOptions } from '../connection.js';
import { withImportSession, type ImportRequest } from '../import-session.js';
import { KeySelection } from '../key-selection.js';
import { formatReport, reportImport } from '../report.js';
import { findSkippedData, formatCountWithNoun } from '../skipped-keys.js';
import { SnapshotImport } from '../snapshot-import.js';
import { RedisStore } from '../store.js';
import { FollowedServer, reshardingCause } from './followed-server.js';
import { HistoryLost } from './replica-link.js';
import { UserConsole } from './user-console.js';

/** The import ends only if no client writes to the source for this long. */
const quietMs = 1000;
const statusIntervalMs = 250;

/**
 * Runs `redis import --follow`. `queueBytesMax` limits the part of each source server's replication
 * stream that is buffered on disk until Quorate applies it.
 */
export function runFollowingImport(
  request: ImportRequest<ServerOptions>,
  queueBytesMax: number,
): Promise<void> {
  const { source, concurrency } = request;
  return withImportSession('start it again with --replace --delete', async (session) => {
    const from = await session.open(source);
    const to = await session.openTarget(request.targets);
    const [target, selection] = [new RedisStore(to), await KeySelection.create(request, to)];
    const run = new SnapshotImport(target, selection, { ...request, replaces: true });
    if (!request.replaces) await requireEmptyTarget(run, selection);
    const slotOwners = await readSlotOwners(from);
    const options = { target, selection, concurrency, queueBytesMax, onOmission: run.noteOmission };
    const servers = (from.listPrimaryAddresses() ?? [source]).map(
      (address) => new FollowedServer({ ...source, ...address }, session, options),
    );
    const user = new UserConsole();
    const result = { lastPass: run.stats, isFromSnapshot: true };
    try {
      await copySnapshots(servers, run, user);
      for (const line of formatReport({ ...result, skipped: run.skipped }, request))
        user.print(`snapshot: ${line}`);
      await followUntilFinished(servers, user);
    } finally {
      user.close();
      for (const { link } of servers) link.close();
    }
    if ((await readSlotOwners(from)) !== slotOwners)
      throw new HistoryLost(formatAddress(source), reshardingCause);
    // A key that was rejected in the snapshot may have been deleted or replaced since, so the report
    // lists only the keys that are still rejected.
    run.stats.rejected.clear();
    for (const { follower } of servers)
      for (const [name, reason] of follower.rejected)
        run.stats.addRejected(Buffer.from(name, 'latin1'), reason);
    const infos = await from.readInfoOfPrimaries();
    const skipped = { ...run.skipped, ...findSkippedData(infos, [...selection.databases.keys()]) };
    for (const warning of run.warnings) console.error(warning);
    const updates = sum(servers, ({ follower }) => follower.updateCount);
    reportImport(formatAddress(source), { ...result, updates, skipped }, request);
  });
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
  servers: readonly FollowedServer[],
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

async function followUntilFinished(
  servers: readonly FollowedServer[],
  user: UserConsole,
): Promise<void> {
  const timer = setInterval(() => user.showStatus(describeLag(servers)), statusIntervalMs);
  const following = servers.map((server) => server.follow());
  try {
    await Promise.race([...following, waitForFinish(servers, user)]);
  } finally {
    clearInterval(timer);
    for (const { link } of servers) link.close();
    // The rounds in flight must end before an application may write to Quorate.
    await Promise.allSettled(following);
  }
}

/** Resolves once the user has asked to finish, Quorate has every write, and no more arrive (rule D464). */
async function waitForFinish(servers: readonly FollowedServer[], user: UserConsole): Promise<void> {
  const catchUp = (): Promise<number[]> => Promise.all(servers.map((server) => server.catchUp()));
  for (let state = 'following'; ;) {
    await user.waitForRequest(`${state}: to finish, stop the writers and then`);
    const [offsets] = await Promise.all([catchUp(), setTimeout(quietMs)]);
    await catchUp();
    const write = servers
      .map(({ follower }) => follower.lastWrite)
      .find((each, at) => each !== undefined && each.offset > (offsets[at] ?? 0));
    if (write === undefined) return;
    state = `a client still writes to the source (${formatTextOrBase64(write.key)})`;
  }
}

function describeLag(servers: readonly FollowedServer[]): string {
  const seconds = Math.max(...servers.map(({ link }) => link.lagMs)) / 1000;
  const bytes = sum(servers, ({ link }) => link.receivedOffset - link.appliedOffset);
  const updates = sum(servers, ({ follower }) => follower.updateCount);
  const rejected = sum(servers, ({ follower }) => follower.rejected.size);
  const problem = rejected === 0 ? '' : `, ${formatCountWithNoun(rejected, 'key')} not copied`;
  return `lag ${seconds.toFixed(1)} s (${formatBytes(bytes)}), ${formatCountWithNoun(updates, 'update')}${problem}`;
}

function sum(
  servers: readonly FollowedServer[],
  count: (server: FollowedServer) => number,
): number {
  return servers.reduce((total, server) => total + count(server), 0);
}
