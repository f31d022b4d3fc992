/** The labels, the weight and the leader priority of a node. */
import { parseAddress } from './address.js';

export const defaultWeight = 100;

export const defaultPriority = 50;
export const priorityMax = 100;

/** Returns true for a label of the form name=value, such as "zone=b". */
export function isLabel(text: string): boolean {
  return /^[a-z][a-z0-9-]{0,31}=[^=,]{1,64}$/.test(text);
}

/**
 * Adds `--zone` to the labels. It is an option of its own, because a platform that knows no zone
 * passes an empty variable, which would be an error within `--labels`.
 */
export function addZoneLabel(labels: readonly string[], zone: string | undefined): string[] {
  const isNeeded = zone !== undefined && !labels.some((label) => label.startsWith('zone='));
  return [...labels, ...(isNeeded ? [`zone=${zone}`] : [])];
}

/**
 * Returns the name of the machine that a node runs on, as far as it is known: its `host` label, or else
 * the host of its peer address. A loopback address names no machine, so that a cluster for development
 * can stand for a real one.
 */
export function findMachine(
  hostLabel: string | undefined,
  peerAddress: string,
): string | undefined {
  if (hostLabel !== undefined) return hostLabel;
  const host = parseAddress(peerAddress)?.host.toLowerCase();
  return host === undefined || /^(127\.[\d.]+|::1|localhost)$/.test(host) ? undefined : host;
}
