/** Parses the ids and TTLs of leases on the command line. */
import type { Command } from 'commander';
import type { LeaseId } from '../../../proto/messages.js';
import { decodeLeaseId } from '../../client/coordination/lease-id.js';
import { dayMs, parseTtlFlagMs } from '../duration.js';
import { UsageError } from '../output.js';

export interface LeaseTtlFlags {
  readonly ttl: string;
}

export function withLeaseTtlFlag(command: Command): Command {
  return command.option(
    '--ttl <duration>',
    'time from the last renewal until the lease ends, 1s to 24h',
    '10s',
  );
}

export function parseLeaseTtlMs({ ttl }: LeaseTtlFlags): number {
  return parseTtlFlagMs(ttl, { min: 1000, max: dayMs });
}

export function parseLeaseId(text: string): LeaseId {
  const id = decodeLeaseId(text);
  if (id !== undefined) return id;
  throw new UsageError(
    `a lease id must be KEY@REVISION, as \`quorate lease grant\` prints it, got '${text}'`,
  );
}
