/** The parsers of option values, from which config.ts builds its schema. Each error states the valid form. */
import { z } from 'zod';
import { completeClientAddress, defaultPorts, formatAddress } from './address.js';
import {
  isListenOnlyAddress,
  isWildcardHost,
  parseAddress,
  parseHost,
  type Address,
} from './address.js';
import { isLabel } from './labels.js';

/**
 * A bootstrap member of the cluster, from --initial-cluster. Every bootstrap member gets the same
 * list.
 */
export interface ClusterMember {
  readonly node: number;
  /** The address for Raft traffic between nodes. */
  readonly peer: Address;
  /** The address for gRPC clients. */
  readonly client: Address;
}

export const integerOption = (
  min: number,
  max: number,
): z.ZodPipe<z.ZodUnknown, z.ZodTransform<number, unknown>> =>
  z.unknown().transform((value, context) => {
    const number = typeof value === 'string' && value.trim() !== '' ? Number(value) : value;
    if (
      typeof number === 'number' &&
      Number.isSafeInteger(number) &&
      number >= min &&
      number <= max
    ) {
      return number;
    }
    context.addIssue({
      code: 'custom',
      message: `must be an integer from ${min} to ${max}, got ${formatValue(value)}`,
    });
    return z.NEVER;
  });

export const booleanOption = z.unknown().transform((value, context) => {
  if (typeof value === 'boolean') return value;
  if (value === 'true' || value === 'false') return value === 'true';
  context.addIssue({ code: 'custom', message: `must be true or false, got ${formatValue(value)}` });
  return z.NEVER;
});

export const integerOrAutoOption = (
  min: number,
  max: number,
): z.ZodPipe<z.ZodUnknown, z.ZodTransform<number | 'auto', unknown>> =>
  z.unknown().transform((value, context) => {
    const parsed = value === 'auto' ? value : integerOption(min, max).safeParse(value).data;
    if (parsed !== undefined) return parsed;
    context.addIssue({
      code: 'custom',
      message: `must be auto or an integer from ${min} to ${max}, got ${formatValue(value)}`,
    });
    return z.NEVER;
  });

export const addressOption = (
  defaultPort: number,
): z.ZodPipe<z.ZodUnknown, z.ZodTransform<Address, unknown>> =>
  z.unknown().transform((value, context) => {
    const parsed = typeof value === 'string' ? parseAddress(value, defaultPort) : undefined;
    if (parsed !== undefined) return parsed;
    context.addIssue({
      code: 'custom',
      message: `must be host:port or a host (e.g. 127.0.0.1:${defaultPort} or [::1]), got ${formatValue(value)}`,
    });
    return z.NEVER;
  });

export const advertisedHostOption = z.unknown().transform((value, context) => {
  const host = typeof value === 'string' ? parseHost(value) : undefined;
  if (host !== undefined && !isWildcardHost(host)) return host;
  context.addIssue({
    code: 'custom',
    message: `must be the name or IP address at which others reach this node, without a port, got ${formatValue(value)}`,
  });
  return z.NEVER;
});

/** Parses an address that clients connect to, which a wildcard host or port 0 cannot be. */
export const announcedAddressOption = (defaultPort: number): z.ZodType<Address> =>
  addressOption(defaultPort).refine(
    (address) => !isListenOnlyAddress(formatAddress(address)),
    'must be an address that clients can connect to, without a wildcard host or port 0',
  );

export const redisAddressOption = z.unknown().transform((value, context) => {
  if (value === 'off') return value;
  const parsed = typeof value === 'string' ? parseAddress(value, defaultPorts.redis) : undefined;
  if (parsed !== undefined) return parsed;
  context.addIssue({
    code: 'custom',
    message: `must be host:port, a host or off, got ${formatValue(value)}`,
  });
  return z.NEVER;
});

export const enumOption = <const T extends readonly string[]>(
  names: T,
): z.ZodPipe<z.ZodUnknown, z.ZodTransform<T[number], unknown>> =>
  z.unknown().transform((value, context) => {
    const found: T[number] | undefined = names.find((name) => name === value);
    if (found !== undefined) return found;
    context.addIssue({
      code: 'custom',
      message: `must be one of ${names.join(', ')}, got ${formatValue(value)}`,
    });
    return z.NEVER;
  });

export const patternOption = (
  pattern: RegExp,
  rule: string,
): z.ZodPipe<z.ZodUnknown, z.ZodTransform<string, unknown>> =>
  z.unknown().transform((value, context) => {
    if (typeof value === 'string' && pattern.test(value)) return value;
    context.addIssue({ code: 'custom', message: `${rule}, got ${formatValue(value)}` });
    return z.NEVER;
  });

/** Parses a comma-separated string, or an array of the TOML file. `parseItem` returns undefined for an invalid item. */
const listOption = <T>(
  form: string,
  parseItem: (text: string) => T | undefined,
): z.ZodType<readonly T[]> =>
  z.unknown().transform((value, context) => {
    const items: readonly unknown[] = typeof value === 'string' ? value.split(',') : [value].flat();
    return items.flatMap((item) => {
      const trimmed = typeof item === 'string' ? item.trim() : item;
      const parsed = typeof trimmed === 'string' ? parseItem(trimmed) : undefined;
      if (parsed !== undefined) return [parsed];
      context.addIssue({
        code: 'custom',
        message: `must list ${form}, separated by commas, got ${formatValue(trimmed)}`,
      });
      return [];
    });
  });

/**
 * Parses --initial-cluster, such as "1=127.0.0.1:7401/127.0.0.1:7400,2=...": node id, peer address,
 * client address.
 */
export const membersOption = listOption('node=peer-address/client-address', parseMember);

/** Parses a list of addresses, such as "10.0.0.1:7400,node-2", into host:port. */
export const addressListOption = listOption('host:port or hosts', completeClientAddress);

export const hostListOption = listOption('host names without ports', (text) =>
  /^[\w.-]+$/.test(text) ? text.toLowerCase() : undefined,
);

const labelTable = z.record(z.string(), z.union([z.string(), z.number(), z.boolean()]));

/** Parses a list of labels, such as "host=a,zone=b", or a table of the TOML file. */
export const labelListOption = z.preprocess(
  (value) => {
    const { data: table } = labelTable.safeParse(value);
    return table === undefined ? value : Object.entries(table).map((label) => label.join('='));
  },
  listOption('name=value', (text) => (isLabel(text) ? text : undefined)),
);

function parseMember(part: string): ClusterMember | undefined {
  const match = /^(\d+)=([^/]+)\/([^/]+)$/.exec(part);
  const peer = parseAddress(match?.[2] ?? '', defaultPorts.peer);
  const client = parseAddress(match?.[3] ?? '', defaultPorts.client);
  const node = Number(match?.[1]);
  if (peer === undefined || client === undefined || !(node >= 1)) return undefined;
  return { node, peer, client };
}

function formatValue(value: unknown): string {
  return value === undefined ? 'nothing' : JSON.stringify(value);
}
