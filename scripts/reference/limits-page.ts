/**
 * Generates docs/reference/limits.md. Every value comes from the constant or the option that
 * enforces it, so only the descriptions are written here.
 */
import { rangePageBytesMax } from '../../src/api/services/range-calls.js';
import { deletionStepKeysMax } from '../../src/api/services/range-deletion.js';
import { extraHealthWatchesMax } from '../../src/api/grpc/grpc-js/health-watches.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { keysPerPageMax, pageBytesMax } from '../../src/api/services/scan-service.js';
import { anonymousConnectionsMax } from '../../src/auth/connection-budget.js';
import { pendingBytesMax, pendingOperationsMax } from '../../src/client/batching/batcher.js';
import { timeoutMsMax as clientTimeoutMsMax } from '../../src/client/client-options.js';
import { commandTimeoutMs } from '../../src/router/calls/command-deadline.js';
import { pausedChangesMax } from '../../src/cluster/migration/drivers.js';
import { buildApiLimits } from '../../src/config/api-limits.js';
import { instancesMax, loadConfig } from '../../src/config/config.js';
import { defaultLimits } from '../../src/config/limits.js';
import { divideMemory } from '../../src/config/memory-budget.js';
import { seedsMax } from '../../src/config/seed-options.js';
import { retentionRulesMax } from '../../src/config/watch-retain.js';
import { openRequestsMax, requestMsMax } from '../../src/dashboard/dashboard.js';
import { requestBytesMax as dashboardRequestBytesMax } from '../../src/dashboard/http-body.js';
import { waitingRequestsMax as livePagesMax } from '../../src/dashboard/key-changes.js';
import { replicationMax, shardCountMax } from '../../src/meta/commands/init-command.js';
import { splitShardsMax } from '../../src/meta/commands/merge-split-commands.js';
import { openMigrationsMax } from '../../src/meta/commands/migration-commands.js';
import { labelBytesMax, labelsMax, nodesMax } from '../../src/meta/commands/node-commands.js';
import { shardsMax } from '../../src/meta/commands/shard-commands.js';
import * as permissions from '../../src/meta/commands/permission-commands.js';
import { pinsMax, pinsPerSlotMax } from '../../src/meta/topology/pins.js';
import { shardGibMax } from '../../src/node/node-status.js';
import { connectionsMax, unreadReplyBytesPerClientMax } from '../../src/node/redis-port.js';
import { keysReplyBytesMax } from '../../src/resp/commands/generic/scan-in-job.js';
import { resultElementsMax } from '../../src/resp/commands/generic/sort.js';
import { sharedScriptBytesMax } from '../../src/resp/peers/script-replicator.js';
import { loadedScriptsLimits } from '../../src/resp/scripts/loaded-scripts.js';
import { scriptCacheBytesMax } from '../../src/resp/scripts/script-cache.js';
import {
  deliveredBytesMax,
  deliveredEntriesMax,
  streamLimits,
} from '../../src/resp/commands/stream/support.js';
import { tableCellsMax } from '../../src/resp/commands/string/lcs.js';
import { patternBytesMax } from '../../src/resp/commands/support/scan-options.js';
import {
  preAuthArgumentsMax,
  preAuthCommandBytesMax,
  preAuthCommandsMax,
} from '../../src/resp/connection/admission.js';
import { monitorsMax } from '../../src/resp/clients/monitors.js';
import { outboxMessagesMax } from '../../src/resp/pubsub/outbox.js';
import {
  resultDepthMax,
  scriptTimeoutMs,
  stepsMax,
  stepsPerCall,
} from '../../src/resp/scripts/lua-interpreter.js';
import { memoryBytesMax } from '../../src/resp/scripts/lua-values.js';
import { prefixesMax } from '../../src/resp/commands/client-tracking.js';
import {
  leasesPerTransactionMax,
  leaseTtlMsMax,
  leaseTtlMsMin,
} from '../../src/router/messages/convert.js';
import { permitsMax, waitingCallsMax } from '../../src/router/views/view-permits.js';
import { servedViewsMax } from '../../src/router/views/remote-views.js';
import { barrierMsMax } from '../../src/shard/export/backup-snapshot.js';
import { tokenPositionsMax } from '../../src/router/messages/session-token.js';
import { refusedBatchLengthMax } from '../../src/api/grpc/stream-handlers.js';
import { largeResultsBytesMax, resultBytesMax } from '../../src/shard/apply/sessions/sessions.js';
import { sessionDeadlineMsMax } from '../../src/shard/base/shard-errors.js';
import { receiptBytesMax } from '../../src/shard/executor/job-receipts.js';
import { loadedBytesMax, scannedKeysMax } from '../../src/shard/executor/snapshot-loader.js';
import { waitingJobsMax } from '../../src/shard/transactions/coordinator/coordinator.js';
import { readBytesMax } from '../../src/shard/transactions/coordinator/coordinator-reader.js';
import { preparedBytesMax } from '../../src/shard/transactions/participant/participant.js';
import { copiedBytesMax, storedBytesMax } from '../../src/shard/values/keyspace.js';
import {
  readBytesPerJobMax,
  readBytesPerWritingJobMax,
} from '../../src/shard/values/stored-elements.js';
import { databaseCount } from '../../src/slots/databases.js';
import { pinKeyBytesMax } from '../../src/slots/pins.js';
import { pinSlotMax, slotCount } from '../../src/slots/slot.js';
import { admissionShares, lockWaitersMax, queueShare } from '../../src/locks/queue-mirrors.js';
import { keyWatchersMax, watchShardPairsMax } from '../../src/watch/watch-service.js';
import { intervalRange } from '../../src/cli/backup/run-command.js';
import { delaySecondsMax } from '../../src/cli/standby/follow-command.js';
import { getSetting } from '../../src/meta/topology/settings.js';
import { formatCode, renderPage, renderTable } from './markdown.js';
import { jobBudget } from '../../src/config/job-budget.js';
import { leaseKeyBytesMax, leaseKeysMax } from '../../src/shard/apply/fixed-limits.js';

type Row = readonly [limit: string, value: string, beyond: string, option?: string];

/** The options of a node in a container of 2 GiB. Some limits are a part of the node's memory. */
const config = loadConfig(
  {
    flags: { clusterId: 'docs', dataDirectory: 'data', seeds: 'q0' },
    environment: {},
    file: undefined,
  },
  { cores: 2, memoryMib: 2048, isMemoryLimited: true },
);
const memory = divideMemory(config);
const apiLimits = buildApiLimits(config);

const count = (value: number): string => value.toLocaleString('en');

function size(bytes: number): string {
  if (bytes % MiB === 0) return `${count(bytes / MiB)} MiB`;
  return bytes % KiB === 0 ? `${count(bytes / KiB)} KiB` : `${count(bytes)} bytes`;
}

function duration(ms: number): string {
  const hourMs = 3_600_000;
  return ms % hourMs === 0 ? `${ms / hourMs} h` : `${ms / 1000} s`;
}

const tooLarge = '`KV_TOO_LARGE`';
const overloaded = '`KV_OVERLOADED`';
const tooLargeOrErr = '`KV_TOO_LARGE`, or `ERR` in Redis';
const overloadedOrTryAgain = '`KV_OVERLOADED`, or `TRYAGAIN` in Redis';
const rejected = 'The command is rejected';

const requests: readonly Row[] = [
  ['key', size(config.keyBytesMax), `${tooLargeOrErr}. A key cannot be empty`, '--key-bytes-max'],
  [
    'value in gRPC, or element of a Redis collection, such as a hash field with its value, or a stream entry',
    size(defaultLimits.valueBytesMax),
    tooLargeOrErr,
    '--value-bytes-max',
  ],
  [
    'Redis string, argument of a script, or published message',
    size(defaultLimits.redisStringBytesMax),
    tooLargeOrErr,
    '--value-bytes-max',
  ],
  [
    'gRPC request, or message of a gRPC stream',
    `${count(defaultLimits.requestBytesMax / 1024)} KiB`,
    tooLarge,
    '--request-bytes-max',
  ],
  ['Redis command', size(defaultLimits.redisRequestBytesMax), '`ERR`', '--request-bytes-max'],
  [
    'operations in a batch or transaction',
    count(defaultLimits.batchLengthMax),
    `${tooLarge}. A batch that also exceeds ${count(refusedBatchLengthMax)} ends its Pipeline`,
    '--batch-length-max',
  ],
  [
    'duration of a call',
    `${duration(defaultLimits.timeoutMsDefault)} without a deadline, and at most ${duration(defaultLimits.timeoutMsMax)}; in the client library at most ${duration(clientTimeoutMsMax)}`,
    '`KV_DEADLINE`',
  ],
  [
    'duration of a Redis command, including waits for its slots',
    duration(commandTimeoutMs),
    '`TIMEOUT`, or `UNKNOWN` for a write in flight',
  ],
  [
    'page of a scan',
    `${count(keysPerPageMax)} keys, ${size(pageBytesMax)}`,
    'The scan continues in the next page',
  ],
  [
    'gRPC reply to a batch or transaction',
    `${size(defaultLimits.replyBytesMax)}; up to ${size(defaultLimits.largeReplyBytesMax)} if the request sets \`reply_bytes_max\`, as the client library does`,
    `Values that do not fit, and all later reads of a batch, return ${tooLarge}. Writes are still applied`,
  ],
  ['gRPC counter', `±${count(Number.MAX_SAFE_INTEGER)}`, '`KV_OUT_OF_RANGE`'],
];

const transactions: readonly Row[] = [
  ['keys of a transaction', count(jobBudget.keys), tooLargeOrErr],
  ['data that a transaction or Redis command writes', size(jobBudget.bytes), tooLargeOrErr],
  ['data that a transaction reads', size(readBytesMax), tooLargeOrErr],
  [
    'keys, or collection elements, that a transaction or Redis command changes',
    count(jobBudget.records),
    `${tooLargeOrErr}. LTRIM and LPOP remove any number if few remain`,
  ],
  [
    'one attempt to execute a transaction or Redis command',
    duration(jobBudget.milliseconds),
    'It is aborted without effect',
  ],
  ['commands in MULTI', count(jobBudget.keys), '`ERR`, and EXEC fails'],
  [
    'size of the commands in MULTI',
    `about ${size(defaultLimits.redisRequestBytesMax)}`,
    '`ERR`, and EXEC fails',
    '--request-bytes-max',
  ],
  [
    'reply to a Redis command or EXEC',
    size(defaultLimits.largeReplyBytesMax),
    '`ERR`, and nothing is applied',
  ],
  [
    'slots of a transaction that writes',
    'all, unless the cluster setting `transactionSlotsMax` is lowered',
    tooLargeOrErr,
  ],
  ['keys in WATCH, per connection', count(jobBudget.keys), '`ERR`'],
];

const coordination: readonly Row[] = [
  ['TTL of a lease', `${duration(leaseTtlMsMin)} to ${duration(leaseTtlMsMax)}`, '`KV_INVALID`'],
  ['keys of a lease', `${count(leaseKeysMax)}, with ${size(leaseKeyBytesMax)} of names`, tooLarge],
  ['leases in one transaction', count(leasesPerTransactionMax), tooLarge],
  ['watches per node', count(keyWatchersMax), overloaded],
  [
    'watches of a prefix without a hash tag, times the shards, per node',
    count(watchShardPairsMax),
    `${overloaded} for a new one`,
  ],
  [
    'calls that wait for a lock or a leader, per node',
    count(lockWaitersMax * admissionShares.newWaiter),
    overloaded,
  ],
  [
    'calls that wait for the same lock, per node',
    count(lockWaitersMax * admissionShares.newWaiter * queueShare),
    overloaded,
  ],
  [
    'watch history in memory, per node',
    size(config.watchHistoryMib * MiB),
    'The watch reads from disk',
    '--watch-history-mib',
  ],
  [
    'watch history on disk, per node',
    'none by default; an age and a size for each prefix',
    'The watch gets `reset`, or `KV_COMPACTED` if it is strict',
    '--watch-retain',
  ],
  ['retention rules of the watch history', count(retentionRulesMax), 'The node does not start'],
  [
    'changes of one log entry in the watch history on disk',
    size(memory.historyReadBytes / 2),
    'The history on disk begins again after that entry',
    '--memory-mib',
  ],
  [
    'unread replies of watches, per node',
    size(memory.watchOutputBytes),
    'The watches that have stalled longest end with `KV_SLOW_CLIENT`, and can resume',
    '--memory-mib',
  ],
  [
    'open ranges per node',
    count(permitsMax),
    `Up to ${count(waitingCallsMax)} more wait, and the rest get ${overloaded}`,
  ],
  [
    'views that a node keeps for the ranges of other nodes',
    `${count(servedViewsMax)}. A range without a hash tag needs one for each shard that its own node lacks`,
    'The range waits for a few seconds, and then gets `KV_UNAVAILABLE` with this limit in its message',
  ],
  ['reply of RangePage', `${size(rangePageBytesMax)}, or one key`, 'The reply has `more`'],
  [
    'keys that DeleteRange deletes atomically',
    `${count(deletionStepKeysMax)}, or a whole transaction within one hash tag`,
    'The deletion takes several transactions',
  ],
];

const redis: readonly Row[] = [
  [
    'data that a command reads from large collections',
    `${size(readBytesPerJobMax)}, or ${size(readBytesPerWritingJobMax)} if it writes`,
    '`ERR`: use HSCAN, SSCAN, ZSCAN or ranges',
  ],
  ['reply of KEYS', size(keysReplyBytesMax), '`ERR`: use SCAN'],
  [
    'reply of XREAD, XREADGROUP or XAUTOCLAIM',
    `${size(deliveredBytesMax)}; for the last two also ${count(deliveredEntriesMax)} entries`,
    'The reply ends early: call again',
  ],
  [
    'arguments of a command that lists keys or elements, such as DEL, ZADD or EVAL',
    count(defaultLimits.redisArgumentsMax),
    '`ERR`',
    '--batch-length-max',
  ],
  [
    'arguments of other commands, including blocking and pub/sub commands, XADD and XREAD',
    count(defaultLimits.batchLengthMax),
    '`ERR`',
    '--batch-length-max',
  ],
  [
    'databases',
    count(databaseCount),
    '`ERR`. Each database other than 0 is one slot, and cannot outgrow one shard',
  ],
  ['pattern', size(patternBytesMax), '`ERR`'],
  [
    'new values per command, transaction or script',
    `${size(storedBytesMax)} held, ${size(copiedBytesMax)} built in total`,
    '`ERR`. Each SETBIT, SETRANGE or APPEND copies a string that is not in chunks',
  ],
  ['elements in the result of SORT', count(resultElementsMax), '`ERR`: use LIMIT'],
  ['product of the lengths in LCS', count(tableCellsMax), '`ERR`'],
  ...Object.entries(streamLimits).map(([name, limit]): Row => [
    `streams: ${name}`,
    count(limit),
    '`ERR`',
  ]),
  [
    'keys that CLIENT TRACKING remembers, per node',
    size(config.redisTrackingMib * MiB),
    'The oldest keys are invalidated',
    '--redis-tracking-mib',
  ],
  ['prefixes of CLIENT TRACKING, per connection', count(prefixesMax), '`ERR`'],
  ['connections in MONITOR, per node', count(monitorsMax), '`ERR`'],
];

const scripts: readonly Row[] = [
  [
    'run time of a script, without its commands',
    `${duration(scriptTimeoutMs)}, ${count(stepsMax)} Lua steps and ${count(stepsPerCall)} more per command`,
    'The script is aborted without effect',
  ],
  ['commands that a script calls', count(jobBudget.calls), 'The script is aborted without effect'],
  ['memory of a script', size(memoryBytesMax), 'The script is aborted without effect'],
  [
    'undeclared keys of a script',
    `${count(jobBudget.keys)} that exist, ${count(jobBudget.lookups)} in all, ${size(loadedBytesMax)}`,
    '`ERR`',
  ],
  [
    'keys that a script or transaction reads with SCAN, KEYS, DBSIZE and RANDOMKEY',
    count(scannedKeysMax),
    '`ERR`',
  ],
  [
    'keys that expire within a minute, among those that a script or transaction lists in database 0',
    count(jobBudget.keys),
    '`ERR`',
  ],
  [
    'messages that a script publishes',
    `${count(outboxMessagesMax)}, ${size(defaultLimits.redisRequestBytesMax)}`,
    '`ERR`',
  ],
  ["nested tables in a script's result", count(resultDepthMax), '`ERR`'],
  [
    'cached scripts per node',
    size(scriptCacheBytesMax),
    'The least recently used are evicted. EVALSHA then gets `NOSCRIPT`, unless the plain port finds the script among those of the next row, or on another node',
  ],
  [
    'scripts that SCRIPT LOAD keeps on all nodes',
    `${count(loadedScriptsLimits.count)}, ${size(loadedScriptsLimits.bytes)}, each up to ${size(sharedScriptBytesMax)}`,
    'Those that were loaded first remain only in the caches, as does a larger script. If the user may not run SCRIPT FLUSH, the new script remains only in the caches instead',
  ],
];

const sessions: readonly Row[] = [
  [
    "time for which a session keeps a write's result",
    duration(sessionDeadlineMsMax),
    'A later retry fails with `KV_SESSION_EXPIRED`',
  ],
  [
    'result that a session keeps',
    `${size(resultBytesMax)} of values; ${size(largeResultsBytesMax)} of transaction results per client and slot`,
    'A retry fails with `KV_SESSION_FORGOTTEN`',
  ],
  ['positions in a session token', count(tokenPositionsMax), tooLarge],
  ['reply that a node recovers after a leader fails', size(receiptBytesMax), '`UNKNOWN`'],
];

const load: readonly Row[] = [
  [
    'free disk space of a node',
    `at least ${size(config.diskReserveMib * MiB)}`,
    'The node gives up its leaderships. If most replicas are that full, writes get `KV_DISK_FULL`, or `OOM` in Redis',
    '--disk-reserve-mib',
  ],
  [
    'operations queued in one client of the library',
    `${count(pendingOperationsMax)}, ${size(pendingBytesMax)}`,
    overloaded,
  ],
  [
    'uncommitted writes of a shard',
    size(config.uncommittedMib * MiB),
    overloadedOrTryAgain,
    '--uncommitted-mib',
  ],
  ['transactions that wait at one shard', count(waitingJobsMax), overloadedOrTryAgain],
  ['prepared transactions of one shard', size(preparedBytesMax), overloadedOrTryAgain],
];

const connections: readonly Row[] = [
  [
    'gRPC calls in flight per connection',
    count(defaultLimits.streamsMax),
    'Further calls wait in the client',
  ],
  [
    'unread gRPC replies per connection',
    size(defaultLimits.unreadBytesMax),
    `Reads wait. A client that then reads nothing for ${duration(defaultLimits.unreadMsMax)} is disconnected`,
  ],
  [
    'partly received gRPC requests per node',
    `${count(Math.floor(apiLimits.unfinishedBytesMax / MiB))} MiB`,
    `Stalled requests fail with ${overloaded}, and then new ones`,
    '--memory-mib',
  ],
  [
    'running gRPC calls and their replies, per node',
    size(memory.grpcCallBytes),
    `Large calls get ${overloaded}`,
    '--memory-mib',
  ],
  [
    'health watches per node',
    `one per connection, and ${count(extraHealthWatchesMax)} more`,
    overloaded,
  ],
  [
    'clients to which a node streams the topology',
    count(defaultLimits.watchersMax),
    `${overloaded}: ask another node`,
  ],
  [
    'Redis clients per port',
    `${count(connectionsMax)}, within the [connection budget](../operate/security.md#limits-before-authentication)`,
    '`ERR max number of clients reached`',
  ],
  [
    'unread replies per Redis client',
    size(unreadReplyBytesPerClientMax),
    'Its commands wait, and a subscriber is disconnected',
  ],
  [
    'Redis replies above 1 MiB that are being built or sent, per node',
    size(memory.redisRunningBytes),
    'Their commands [wait](../operate/tuning.md#large-redis-replies)',
    '--memory-mib',
  ],
  [
    'unauthenticated connections per node, with access control',
    count(anonymousConnectionsMax),
    'The oldest one of the address that has the most is closed',
  ],
  [
    'Redis commands before authentication',
    `${count(preAuthCommandsMax)}, each with ${preAuthArgumentsMax} arguments and ${size(preAuthCommandBytesMax)}`,
    '`NOAUTH`, or a protocol error',
  ],
  [
    'dashboard requests per node',
    `${count(openRequestsMax)} at a time, each with ${size(dashboardRequestBytesMax)} and ${duration(requestMsMax)}`,
    'The request fails',
  ],
  ['live dashboard pages per node', count(livePagesMax), 'Further pages do not follow changes'],
];

const cluster: readonly Row[] = [
  ['nodes, counting each instance', count(nodesMax), 'The node cannot join'],
  ['seeds', count(seedsMax), 'The server does not start. Other nodes join through the seeds'],
  ['instances per machine', count(instancesMax), 'The server does not start'],
  ['labels per node', `${labelsMax}, each with a value of ${size(labelBytesMax)}`, rejected],
  [
    'shards',
    `${count(shardsMax)}, of which a new cluster can start with ${count(shardCountMax)}`,
    rejected,
  ],
  ['replicas per shard', count(replicationMax), rejected],
  [
    'replicas per node',
    'no fixed limit',
    'The pause of a backup [bounds them](../operate/production.md#large-clusters)',
  ],
  [
    'pause of writes while all shards open the snapshots of a backup',
    duration(barrierMsMax),
    'Writes resume, and the attempt fails with its duration and the remedies',
  ],
  [
    'data per shard',
    'the setting `shardMibMax`',
    `The autopilot splits the shard. Unless it is on, \`cluster status\` warns above ${shardGibMax} GiB`,
  ],
  ['shards that one split produces', count(splitShardsMax), rejected],
  ['unfinished migrations', count(openMigrationsMax), rejected],
  ['changes that a paused migration records', count(pausedChangesMax), 'The migration fails'],
  [
    'pins',
    `${count(pinsMax)}; ${pinsPerSlotMax} per hash slot; ${count(pinSlotMax - slotCount + 1)} over the life of a cluster`,
    rejected,
  ],
  ['pinned key or prefix', size(pinKeyBytesMax), rejected],
  ['users', count(permissions.usersMax), rejected],
  ['roles', `${count(permissions.rolesMax)}; ${permissions.userRolesMax} per user`, rejected],
  [
    'prefixes per role',
    `${permissions.prefixesMax} for reading, and as many for writing`,
    rejected,
  ],
  ['auth tokens', count(permissions.tokensMax), rejected],
];

const recovery: readonly Row[] = [
  [
    'interval between restore points',
    `${duration(intervalRange.min * 1000)} up to the interval between backups`,
    rejected,
  ],
  [
    'key journal of restore points, per node',
    `the setting \`backupJournalMib\`, by default ${size(getSetting({}, 'backupJournalMib') * MiB)}`,
    'The next point copies the changed slots whole, or waits for a backup if they are large',
  ],
  ['delay of a standby', `${delaySecondsMax / 86_400} days`, rejected],
];

const testedSize =
  '## Tested size\n\n' +
  'Quorate is tested with **30 nodes, 128 replicas on each (1,280 shards), and 20 GiB on one node**. The nodes of that cluster share one\n' +
  'machine and hold little data. It has grown by joins and splits, and has served reads and writes. Backups and the loss of a node are tested\n' +
  'with three nodes and 1,000 shards, and the 20 GiB are a separate test. The limits of a [cluster](#cluster) allow more, but whatever this manual\n' +
  'says about larger sizes is extrapolated or simulated. [Large clusters](../operate/production.md#large-clusters) lists the costs that grow.';

function renderSection(title: string, rows: readonly Row[]): string {
  const cells = rows.map(([limit, value, beyond, option]) => [
    limit,
    value,
    beyond,
    option === undefined ? '' : formatCode(option),
  ]);
  return `## ${title}\n\n${renderTable(['limit', 'value', 'beyond it', 'option'], cells)}`;
}

export function renderLimitsPage(): string {
  return renderPage('Limits', [
    'Most applications meet only the limits of the first two tables: the sizes of [keys, values and requests](#keys-and-requests),\n' +
      'and the work of one [transaction or Redis command](#transactions). Redis collections have no size limit.\n' +
      'A cluster may grow beyond the [tested size](#tested-size).',
    'The last column names the [server option](server-options.md) that changes a limit, and the other limits are fixed.\n' +
      `Those that follow the node's [memory](../operate/tuning.md#the-memory-limit) are given for \`--memory-mib ${config.memoryMib}\`.\n` +
      '[Errors](errors.md) explains the codes.',
    renderSection('Keys and requests', requests),
    renderSection('Transactions', transactions),
    renderSection('Redis commands', redis),
    renderSection('Redis scripts', scripts),
    renderSection('Watches, ranges and leases', coordination),
    renderSection('Sessions and retries', sessions),
    renderSection('Disk space and queues', load),
    renderSection('Connections', connections),
    renderSection('Cluster', cluster),
    testedSize,
    renderSection('Restore points and standby clusters', recovery),
  ]);
}
