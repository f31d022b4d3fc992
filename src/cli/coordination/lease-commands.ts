/** Defines `quorate lease`, which grants, lists, shows, renews and revokes leases. */
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import type { LeaseId } from '../../../proto/messages.js';
import { isTransientError } from '../../client/attempts.js';
import { createLeaseKey } from '../../client/coordination/lease.js';
import { formatLeaseId } from '../../client/coordination/lease-id.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { detailToError } from '../../wire/status.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { encodeBytesField, formatOneLine, printJson } from '../output.js';
import {
  parseLeaseId,
  parseLeaseTtlMs,
  withLeaseTtlFlag,
  type LeaseTtlFlags,
} from './lease-flags.js';
import { listLeases } from './list-leases.js';

const keepAliveRetryMs = 100;

const leaseHelp = `
A lease deletes its keys when it ends. It is stored under a key of its own. Keys with the same {tag} are faster:
  id=$(quorate lease grant '{web}.lease/1' --ttl 10s)
  quorate put '{web}/1' 10.0.0.1:80 --lease "$id"
  quorate lease keep-alive "$id"`;

export function leaseCommand(): Command {
  const lease = new Command('lease').addHelpText('after', leaseHelp);
  const add = (usage: string, description: string): Command =>
    withClientFlags(lease.command(usage).description(description));
  withLeaseTtlFlag(
    add('grant [key]', 'create a lease under a new key (default: a random one), and print its id'),
  ).action(runGrant);
  add('list', 'scan for leases, and print the id, TTL, number of keys and remaining time of each')
    .option('--prefix <text>', 'only leases whose own key has this prefix', '')
    .action(runList);
  add(
    'show <id>',
    'print the TTL and remaining time of a lease, and its keys that you may read',
  ).action(runShow);
  add('renew <id>', 'restart the TTL of a lease').action((id: string, flags: ClientFlags) =>
    withClient(flags, async (client) => {
      await renewLease(client, parseLeaseId(id), flags);
    }),
  );
  add('keep-alive <id>', 'renew a lease until Ctrl-C; fail when it has ended').action(runKeepAlive);
  add('revoke <id>', 'end a lease and delete its keys').action((id: string, flags: ClientFlags) =>
    withClient(flags, async (client) => {
      await client.revoke({ lease: parseLeaseId(id) });
      if (flags.output === 'json') printJson({ revoked: true });
      else console.log('ok, revoked');
    }),
  );
  return lease;
}

function runGrant(
  chosenKey: string | undefined,
  flags: ClientFlags & LeaseTtlFlags,
): Promise<void> {
  const key = chosenKey ?? createLeaseKey();
  const ttlMs = parseLeaseTtlMs(flags);
  return withClient(flags, async (client) => {
    const { applied, lease } = await client.grant({ key: Buffer.from(key), ttlMs });
    if (!applied || !lease)
      throw new Error(`the key '${key}' exists: choose another for the lease`);
    const id = formatLeaseId(lease);
    if (flags.output === 'json') printJson({ id, key, revision: lease.revision, ttl_ms: ttlMs });
    else {
      // Standard output has only the id, because scripts capture it.
      console.log(id);
      console.error(`granted for ${ttlMs} ms`);
    }
    const [, count, unit = 's'] = /^(\d+)(ms|s|m|h)?$/.exec(key) ?? [];
    if (count !== undefined)
      console.error(
        `warning: '${key}' is the key of this lease, not its TTL: for a TTL, run \`quorate lease grant --ttl ${count}${unit}\``,
      );
  });
}

function runList(flags: ClientFlags & { readonly prefix: string }): Promise<void> {
  return withClient(flags, async (client) => {
    for await (const { id, ttlMs, remainingMs, keys } of listLeases(
      client,
      Buffer.from(flags.prefix),
    )) {
      if (flags.output === 'json')
        printJson({
          id: formatLeaseId(id),
          ttl_ms: ttlMs,
          remaining_ms: remainingMs,
          key_count: keys.length,
        });
      else console.log(`${formatLeaseId(id)}  ${describeLease(ttlMs, keys.length, remainingMs)}`);
    }
  });
}

function describeLease(ttlMs: number, keyCount: number, remainingMs: number): string {
  const remaining = remainingMs === 0 ? '' : `, ${remainingMs} ms left`;
  return `granted for ${ttlMs} ms, ${keyCount} ${keyCount === 1 ? 'key' : 'keys'}${remaining}`;
}

function runShow(id: string, flags: ClientFlags): Promise<void> {
  const lease = parseLeaseId(id);
  return withClient(flags, async (client) => {
    const { ttlMs = 0, remainingMs = 0, keys = [] } = await client.showLease({ lease });
    if (flags.output === 'json') {
      printJson({
        id,
        ttl_ms: ttlMs,
        remaining_ms: remainingMs,
        keys: keys.map((key) => encodeBytesField('key', key)),
      });
      return;
    }
    console.log(describeLease(ttlMs, keys.length, remainingMs));
    for (const key of keys) console.log(formatOneLine(key));
  });
}

function runKeepAlive(id: string, flags: ClientFlags): Promise<never> {
  const lease = parseLeaseId(id);
  return withClient(flags, async (client) => {
    let intervalMs = (await renewLease(client, lease, flags)) / 3;
    for (;;) {
      await sleep(intervalMs);
      try {
        intervalMs = (await renewLease(client, lease, flags)) / 3;
      } catch (error) {
        // An outage lengthens the lease, so it is worth trying until the cluster answers.
        if (!(error instanceof KvError) || !isTransientError(error)) throw error;
        console.error(`not renewed, trying again: ${messageOf(error)}`);
        intervalMs = keepAliveRetryMs;
      }
    }
  });
}

/** Renews a lease, prints the result and returns the TTL. */
async function renewLease(
  client: QuorateClient,
  lease: LeaseId,
  { output }: ClientFlags,
): Promise<number> {
  const { results } = await client.renew({ leases: [lease] });
  const { error, ttlMs = 0 } = results?.[0] ?? {};
  if (error) throw detailToError(error);
  if (output === 'json') printJson({ ttl_ms: ttlMs });
  else console.log(`ok, renewed for ${ttlMs} ms`);
  return ttlMs;
}
