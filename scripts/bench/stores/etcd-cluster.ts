/**
 * Runs the etcd on the PATH for comparison, with fsync on. All settings but the
 * storage quota have their defaults.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, openSync } from 'node:fs';
import { connect, type ClientHttp2Session } from 'node:http2';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import protobuf from 'protobufjs';
import { freePorts } from '../../../src/testing/ports.js';
import { buildKey, deriveValue } from '../load/key-space.js';
import { frameMessage } from '../load/unary-load.js';
import { printVersion, requirePrograms } from '../required-programs.js';
import type { ComparedStore } from './compared-store.js';

const host = '127.0.0.1';
const startTimeoutMs = 30_000;
const stopTimeoutMs = 10_000;
const pollIntervalMs = 50;
/** The default quota of 2 GiB is too small for a long run, because etcd keeps every revision. */
const storageQuotaBytes = 8 * 2 ** 30;
/** This is etcd's default limit for the operations of a transaction. */
const putsPerTransaction = 128;
const transactionsInFlight = 16;

const { Writer } = protobuf;

interface EtcdMember {
  /** The member's client address, as host:port. */
  readonly client: string;
  /** The member's URL for Raft traffic. */
  readonly peer: string;
  readonly process: ChildProcess;
}

/** Encodes the fields of mvccpb.KeyValue, RangeRequest and PutRequest that are used here. */
function encodeKeyValue(key: Uint8Array, value?: Uint8Array): Uint8Array {
  const writer = Writer.create().uint32(10).bytes(key);
  return (value === undefined ? writer : writer.uint32(18).bytes(value)).finish();
}

async function postJson(
  address: string,
  path: string,
  body: object,
): Promise<Record<string, unknown>> {
  const response = await fetch(`http://${address}/v3${path}`, {
    method: 'POST',
    body: JSON.stringify(body),
  });
  if (!response.ok) throw new Error(`etcd answers ${response.status} to ${path}`);
  // etcd's HTTP gateway always returns a JSON object.
  return (await response.json()) as Record<string, unknown>;
}

const encodeBase64 = (text: string | Uint8Array): string => Buffer.from(text).toString('base64');

async function startMembers(directory: string): Promise<EtcdMember[]> {
  const ports = await freePorts(6);
  const peers = [3, 4, 5].map((n) => `http://${host}:${ports[n]}`);
  const cluster = peers.map((peer, n) => `n${n}=${peer}`).join(',');
  return peers.map((peer, n) => {
    const client = `${host}:${ports[n]}`;
    const data = join(directory, `etcd-${n}`);
    mkdirSync(data, { recursive: true });
    const log = openSync(join(directory, `etcd-${n}.log`), 'a');
    const child = spawn(
      'etcd',
      [
        '--name',
        `n${n}`,
        '--data-dir',
        data,
        '--quota-backend-bytes',
        String(storageQuotaBytes),
        '--logger',
        'zap',
        '--log-level',
        'error',
        '--listen-client-urls',
        `http://${client}`,
        '--advertise-client-urls',
        `http://${client}`,
        '--listen-peer-urls',
        peer,
        '--initial-advertise-peer-urls',
        peer,
        '--initial-cluster',
        cluster,
        '--initial-cluster-state',
        'new',
      ],
      { stdio: ['ignore', log, log] },
    );
    return { client, peer, process: child };
  });
}

interface MemberStatus {
  /** Member ID of the leader, or '0' if none is known. */
  readonly leader: string;
  /** ID of the member that replied. */
  readonly self: string;
}

async function fetchMemberStatus(address: string): Promise<MemberStatus> {
  const { leader = '0', header } = await postJson(address, '/maintenance/status', {});
  const { member_id: self = '' } = header as { readonly member_id?: string };
  return { leader: String(leader), self };
}

/** Waits until all members know the leader, and returns their addresses with the leader's first. */
async function listAddressesLeaderFirst(
  members: readonly EtcdMember[],
): Promise<readonly string[]> {
  const deadline = performance.now() + startTimeoutMs;
  let last: unknown;
  while (performance.now() < deadline) {
    try {
      const all = await Promise.all(members.map(({ client }) => fetchMemberStatus(client)));
      const first = all.findIndex(({ leader, self }) => leader === self);
      const addresses = members.map(({ client }) => client);
      if (first >= 0 && all.every(({ leader }) => leader === all[first]?.self))
        return [...addresses.slice(first), ...addresses.slice(0, first)];
    } catch (error) {
      last = error;
    }
    await sleep(pollIntervalMs);
  }
  throw new Error('etcd has no leader', { cause: last });
}

async function stopMembers(members: readonly EtcdMember[]): Promise<void> {
  await Promise.all(
    members.map(async ({ process: child }) => {
      if (child.exitCode !== null) return;
      const exited = once(child, 'exit');
      child.kill('SIGTERM');
      const timer = setTimeout(() => child.kill('SIGKILL'), stopTimeoutMs);
      await exited;
      clearTimeout(timer);
    }),
  );
}

/** Writes the keys with numbers from `first` up to `end` in one transaction. */
async function putKeyRange(
  session: ClientHttp2Session,
  first: number,
  end: number,
  nameKey: typeof buildKey,
): Promise<void> {
  // The tags are those of TxnRequest.success and RequestOp.request_put.
  const writer = Writer.create();
  for (let n = first; n < end; n++)
    writer
      .uint32(18)
      .fork()
      .uint32(18)
      .bytes(encodeKeyValue(nameKey(n), deriveValue(n)))
      .ldelim();
  const stream = session.request({
    ':method': 'POST',
    ':path': '/etcdserverpb.KV/Txn',
    'content-type': 'application/grpc',
    te: 'trailers',
  });
  let status: unknown;
  for (const event of ['response', 'trailers'])
    stream.on(event, (headers: Record<string, unknown>) => (status = headers['grpc-status']));
  await once(stream.end(frameMessage(writer.finish())).resume(), 'close');
  if (status !== '0') throw new Error(`etcd answers a transaction with status ${String(status)}`);
}

async function loadKeys(address: string, count: number, nameKey: typeof buildKey): Promise<void> {
  const session = connect(`http://${address}`);
  let next = 0;
  const sendTransactions = async (): Promise<void> => {
    while (next < count) {
      const first = next;
      next = Math.min(count, first + putsPerTransaction);
      await putKeyRange(session, first, next, nameKey);
    }
  };
  try {
    await once(session, 'connect');
    await Promise.all(Array.from({ length: transactionsInFlight }, sendTransactions));
  } finally {
    session.destroy();
  }
}

/** Throws if etcd is not installed, and otherwise prints its version. */
export function requireEtcd(): void {
  requirePrograms({ etcd: 'etcd-server' });
  printVersion('etcd');
}

/** Starts three members. `nameKey` names the keys that `loadKeys` writes. */
export async function startEtcd(directory: string, nameKey = buildKey): Promise<ComparedStore> {
  const members = await startMembers(directory);
  let addresses: readonly string[];
  try {
    addresses = await listAddressesLeaderFirst(members);
  } catch (error) {
    await stopMembers(members);
    throw error;
  }
  const [leader = ''] = addresses;
  // etcd's global revision increases by one with each put to any key.
  const fetchRevision = async (): Promise<number> => {
    const { header } = await postJson(leader, '/kv/range', { key: encodeBase64('no such key') });
    return Number((header as { readonly revision?: string }).revision);
  };
  return {
    pids: members.map(({ process: child }) => child.pid ?? 0),
    addresses,
    putPath: '/etcdserverpb.KV/Put',
    getPath: '/etcdserverpb.KV/Range',
    encodePutRequest: encodeKeyValue,
    encodeGetRequest: (key) => encodeKeyValue(key),
    loadKeys: (count) => loadKeys(leader, count, nameKey),
    findFollower: async () => {
      const [, address = ''] = await listAddressesLeaderFirst(members);
      return { address, forwardsKey: () => true };
    },
    countInserts: fetchRevision,
    stop: () => stopMembers(members),
  };
}
