/**
 * A program written against release 0.1.0 that uses every export of the package. It must keep
 * compiling and working. Do not add newer APIs to it.
 */
import {
  KvError,
  QuorateClient,
  QuorateLevel,
  ReadLevel,
  SessionToken,
  slotOf,
  type ClientOptions,
  type ErrorCode,
  type FailedAttempt,
  type OperationOptions,
  type Outcome,
  type QuorateLevelOptions,
} from 'quorate';
import type * as quorate from 'quorate';

/** The exported message types, whose fields match the .proto files. */
export type Messages = readonly [
  quorate.BatchReply,
  quorate.BatchRequest,
  quorate.ChangeClusterReply,
  quorate.ChangeClusterRequest,
  quorate.CompareMessage,
  quorate.DeleteReply,
  quorate.DeleteRequest,
  quorate.ErrorDetail,
  quorate.ExportFigures,
  quorate.GetReply,
  quorate.GetRequest,
  quorate.GetTopologyRequest,
  quorate.GroupStatusMessage,
  quorate.IncrementReply,
  quorate.IncrementRequest,
  quorate.InitClusterRequest,
  quorate.JoinReply,
  quorate.JoinRequest,
  quorate.KeyValueMessage,
  quorate.MigrationInfo,
  quorate.NodeInfo,
  quorate.OperationInfo,
  quorate.OperationMessage,
  quorate.OperationResultMessage,
  quorate.PeerStatusMessage,
  quorate.PinInfo,
  quorate.PlanRebalanceReply,
  quorate.PlanRebalanceRequest,
  quorate.PlannedMove,
  quorate.PutReply,
  quorate.PutRequest,
  quorate.ReplicaHashReply,
  quorate.ReplicaHashRequest,
  quorate.ReplyHeader,
  quorate.RequestHeader,
  quorate.ScanReply,
  quorate.ScanRequest,
  quorate.SessionMessage,
  quorate.SessionTokenMessage,
  quorate.SettingInfo,
  quorate.ShardFiguresReply,
  quorate.ShardFiguresRequest,
  quorate.ShardInfo,
  quorate.ShardLeader,
  quorate.ShardShare,
  quorate.ShardWeight,
  quorate.SlotFigures,
  quorate.SlotPositionMessage,
  quorate.SlotRangeInfo,
  quorate.SlotSpanMessage,
  quorate.StatusReply,
  quorate.StatusRequest,
  quorate.StepMigrationReply,
  quorate.StepMigrationRequest,
  quorate.TakeHashReply,
  quorate.TakeHashRequest,
  quorate.TopologyReply,
  quorate.TransferLeaderReply,
  quorate.TransferLeaderRequest,
  quorate.TxnReply,
  quorate.TxnRequest,
  quorate.WatchEvent,
  quorate.WatchRequest,
];

export const errorCodes: readonly ErrorCode[] = [
  'KV_INVALID',
  'KV_TOO_LARGE',
  'KV_NOT_LEADER',
  'KV_WRONG_SHARD',
  'KV_MOVING',
  'KV_OVERLOADED',
  'KV_DISK_FULL',
  'KV_DEADLINE',
  'KV_UNAVAILABLE',
  'KV_UNKNOWN_OUTCOME',
  'KV_NOT_INTEGER',
  'KV_OUT_OF_RANGE',
  'KV_SESSION_EXPIRED',
  'KV_SESSION_FORGOTTEN',
  'KV_SESSION_MISMATCH',
  'KV_TOKEN_MISMATCH',
  'KV_CANCELLED',
  'KV_UNIMPLEMENTED',
  'KV_INTERNAL',
];

const bytes = (text: string): Uint8Array => Buffer.from(text);
const textOf = (value: Uint8Array | undefined): string => Buffer.from(value ?? []).toString();

/** Exercises the whole API, and returns the observed results in order. */
export async function useEverything(endpoints: readonly string[]): Promise<readonly unknown[]> {
  const options: ClientOptions = { endpoints, timeoutMs: 20_000, batching: true };
  const client = new QuorateClient(options);
  try {
    return [
      ...(await useKeys(client)),
      ...(await useStore(client)),
      ...(await useCluster(client, endpoints[0] ?? '')),
      await failureOf(client),
    ];
  } finally {
    client.close();
  }
}

async function useKeys(client: QuorateClient): Promise<readonly unknown[]> {
  const token = new SessionToken();
  const options: OperationOptions = {
    token,
    timeoutMs: 10_000,
    signal: new AbortController().signal,
  };
  const [a, b, c] = ['{t}a', '{t}b', '{t}c'].map(bytes) as [Uint8Array, Uint8Array, Uint8Array];
  const put = await client.put(
    { key: a, value: bytes('1'), ttlMs: 60_000, ifAbsent: true },
    options,
  );
  await client.put({
    key: a,
    value: bytes('2'),
    ifRevision: put.revision ?? 0,
    returnPrevious: true,
  });
  const seen = SessionToken.parse(String(token));
  seen.merge(token);
  const read = await client.get({ key: a, level: ReadLevel.AT_LEAST }, { token: seen });
  const stale = await client.get({ key: a, level: ReadLevel.STALE, maxStalenessMs: 60_000 });
  const { value } = await client.increment({ key: b, delta: 5, ttlMs: 60_000 });
  const { succeeded } = await client.txn({
    compare: [
      { key: a, exists: true },
      { key: b, value: bytes('5') },
    ],
    then: [{ put: { key: c, value: bytes('3') } }, { increment: { key: b, delta: 1 } }],
    else: [{ delete: { key: a } }],
  });
  const results = await client.batch([{ get: { key: b } }, { delete: { key: c } }]);
  const scanned: string[] = [];
  for await (const { kvs } of client.scan({ prefix: bytes('{t}'), slot: slotOf(a), limit: 10 }))
    for (const kv of kvs ?? []) scanned.push(textOf(kv.key));
  const { existed } = await client.delete({ key: a, returnPrevious: true });
  const [first, second] = results;
  const batched = [textOf(first?.get?.kv?.value), second?.delete?.existed];
  return [textOf(read.kv?.value), stale.found, value, succeeded, ...batched, scanned, existed];
}

async function useStore(client: QuorateClient): Promise<readonly unknown[]> {
  const options: QuorateLevelOptions<string, number> = { space: 's', valueEncoding: 'json' };
  const store = new QuorateLevel<string, number>(client, {
    ...options,
    reverseBytesMax: 1_000_000,
  });
  await store.put('one', 1);
  await store.batch([
    { type: 'put', key: 'two', value: 2 },
    { type: 'del', key: 'none' },
  ]);
  const entries = await store.iterator({ reverse: true }).all();
  await store.clear();
  const found = [await store.get('one'), entries];
  await store.close();
  return found;
}

async function useCluster(client: QuorateClient, endpoint: string): Promise<readonly unknown[]> {
  await client.initCluster({ shards: 1, replicas: 1 });
  const { nodeId } = await client.status(endpoint);
  const { version, shards } = await client.topology();
  const weight = { kind: 'setWeight', node: nodeId, weight: 50 };
  const { changed } = await client.changeCluster(weight, { ifVersion: version });
  const { moves } = await client.planRebalance({
    weights: [{ shardId: 1, weight: 1 }],
    thresholdPercent: 1,
  });
  const { index } = await client.takeHash({ groupId: 1 });
  const { appliedIndex } = await client.replicaHash(endpoint, { groupId: 1 });
  const { keys } = await client.shardFigures({ shardId: 1, withSlots: true });
  return [nodeId, shards.length, changed, moves.length, appliedIndex >= index, keys];
}

async function failureOf(client: QuorateClient): Promise<readonly unknown[]> {
  try {
    await client.transferLeader({ groupId: 99, toReplica: 0 }, { timeoutMs: 2000 });
    return [];
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    const { fields, message } = error;
    const outcome: Outcome = error.outcome;
    const attempts: readonly FailedAttempt[] = fields.attempts ?? [];
    const known =
      errorCodes.includes(error.code) && attempts.every(({ code }) => errorCodes.includes(code));
    return [known, outcome, message !== ''];
  }
}
