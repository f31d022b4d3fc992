/** Shorthand builders of lease operations for tests. */
import type { LeaseId, Write, WriteResult } from '../../../src/shard/apply/command.js';
import { bytes, put, write } from './command-texts.js';
import type { Replica } from './replica.js';

export const grant = (key: string, ttlMs = 5000): Write =>
  write({ kind: 'grant', key: bytes(key), ttlMs });

export const renew = (lease: LeaseId): Write => write({ kind: 'renew', ...lease });

export const revoke = (lease: LeaseId, ifRenewal = 0): Write =>
  write({ kind: 'revoke', ...lease, ifRenewal });

export const attach = (key: string, lease: LeaseId): Write => write(put(key, 'v', { lease }));

export function toLeaseId(key: string, result: WriteResult | undefined): LeaseId {
  if (result?.kind !== 'grant' || !result.applied) throw new Error(`${key} was not granted`);
  return { key: bytes(key), revision: result.revision };
}

/** Grants a lease, and attaches these keys to it. */
export async function grantWithKeys(
  replica: Replica,
  key: string,
  keys: readonly string[] = [],
): Promise<LeaseId> {
  const lease = toLeaseId(key, await replica.one(grant(key)));
  for (const result of await replica.write(keys.map((each) => attach(each, lease))))
    if (result.kind !== 'put') throw new Error(`a key was not attached: ${JSON.stringify(result)}`);
  return lease;
}

export function numberKeys(prefix: string, count: number): readonly string[] {
  return Array.from({ length: count }, (_, n) => `${prefix}${n}`);
}

export async function countExisting(replica: Replica, keys: readonly string[]): Promise<number> {
  const values = await Promise.all(keys.map((key) => replica.get(key)));
  return values.filter((value) => value !== undefined).length;
}
