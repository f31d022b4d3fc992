/**
 * Derives the keys of a lock from the fields of a request. Released client libraries write the same
 * keys themselves, which is why they and the callers of the lock RPCs exclude each other.
 */
import type { ApiLimits } from '../config/limits.js';
import { invalid } from '../runtime/errors.js';
import { checkKey } from '../router/messages/convert.js';
import {
  findPrefixSlot,
  pinContainsInterval,
  pinOverlapsInterval,
  prefixInterval,
} from '../slots/key-interval.js';
import type { PinRule } from '../slots/pins.js';

const nameLengthSubject =
  "length in bytes of the lock's name, with its namespace and the rest of its key";

interface LockName {
  readonly namespace?: string;
  readonly name: string;
}

export interface ContenderKeys {
  /** All keys in the lock's queue (its tickets) start with this prefix. */
  readonly prefix: Uint8Array;
  readonly ticketKey: Uint8Array;
  readonly leaseKey: Uint8Array;
}

/** Returns the common prefix of a lock's tickets. Throws KvError for a malformed name or namespace. */
export function parseQueuePrefix(
  { namespace = '', name }: LockName,
  limits: ApiLimits,
): Uint8Array {
  const prefix = Buffer.from(`${namespace}lock/{${name}}/`);
  checkKey(prefix, limits, nameLengthSubject);
  if (!/^[^{}]+$/.test(name)) throw invalid('name must be a non-empty string without { and }');
  if (findPrefixSlot(prefix) === undefined)
    throw invalid(
      "the empty tag {} of the namespace would spread the lock's queue over all slots: use another namespace",
    );
  return prefix;
}

export function parseContenderKeys(
  request: LockName & { readonly id: string },
  limits: ApiLimits,
): ContenderKeys {
  const prefix = parseQueuePrefix(request, limits);
  // The id's format is fixed, because the client library's key listings and the validation of new
  // pins recognize a ticket by its hex digits.
  if (!/^(?:[\da-f]-?){24}(?:(?:[\da-f]-?){8})?$/i.test(request.id))
    throw invalid('id must be a UUID, or 24 or 32 hex digits: use a new one for each acquisition');
  const id = request.id.replaceAll('-', '').toLowerCase();
  const leaseKey = Buffer.from(`${request.namespace ?? ''}lock/{${request.name}}.lease/${id}`);
  checkKey(leaseKey, limits, nameLengthSubject);
  return { prefix, ticketKey: Buffer.concat([prefix, Buffer.from(id)]), leaseKey };
}

/**
 * Throws KV_INVALID if a pin holds only a part of a queue, because the revisions of different slots
 * are not comparable. The cluster rejects such a pin, but release 0.3.0 accepted it in a namespace.
 */
export function checkQueueIsWhole(prefix: Uint8Array, pins: readonly PinRule[]): void {
  const queue = prefixInterval(prefix);
  const pin = pins.find((each) => pinOverlapsInterval(each, queue));
  if (pin === undefined || pinContainsInterval(pin, queue)) return;
  throw invalid(
    `the pin of '${Buffer.from(pin.key).toString()}' divides the queue of this lock, whose keys must share a slot: unpin it`,
  );
}
