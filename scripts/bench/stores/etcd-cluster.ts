/**
 * Runs etcd from Debian's etcd-server package for comparison, with its default settings and fsync
 * on.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, openSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import protobuf from 'protobufjs';
import { freePorts } from '../../../src/testing/ports.js';
import type { ComparedStore } from './compared-store.js';

const host = '127.0.0.1';
const startTimeoutMs = 30_000;
const stopTimeoutMs = 10_000;
const pollIntervalMs = 50;

const { Writer } = protobuf;

interface EtcdMember {
  /** The member's client address, as host:port. */
  readonly client: string;
  /** The member's URL for Raft traffic. */
  readonly peer: string;
  readonly process: ChildProcess;
}

/** Encodes the fields of mvccpb.KeyValue, RangeRequest and PutRequest that are used here. */
function encodeKeyValue(key: string, value?: Uint8Array): Uint8Array {
  const writer = Writer.create().uint32(10).bytes(Buffer.from(key));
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

export async function startEtcd(directory: string): Promise<ComparedStore> {
  const members = await startMembers(directory);
  let addresses: readonly string[];
  try {
    addresses = await listAddressesLeaderFirst(members);
  } catch (error) {
    await stopMembers(members);
    throw error;
  }
  const [leader = ''] = addresses;
  return {
    name: 'etcd',
    pids: members.map(({ process: child }) => child.pid ?? 0),
    addresses,
    putPath: '/etcdserverpb.KV/Put',
    getPath: '/etcdserverpb.KV/Range',
    encodePutRequest: encodeKeyValue,
    encodeGetRequest: (key) => encodeKeyValue(key),
    // etcd's global revision increases by one with each put to any key.
    countAppliedPuts: async () => {
      const { header } = await postJson(leader, '/kv/range', { key: encodeBase64('no such key') });
      return Number((header as { readonly revision?: string }).revision);
    },
    stop: () => stopMembers(members),
  };
}
