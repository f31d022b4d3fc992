/** Builds and encodes the events of KV.Watch. */
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import { noBytes } from '../bytes.js';
import type { KeyChange } from '../shard/watch/shard-event.js';
import { rpc } from '../wire/rpc.js';
import type { WatchReply } from './watch-types.js';

/** The most bytes that an encoded event needs besides its key and value. */
const eventOverheadBytes = 48;

const eventKinds = {
  put: KeyEventKind.PUT,
  delete: KeyEventKind.DELETE,
  expired: KeyEventKind.EXPIRED,
} as const;

export function toKeyEvent(change: KeyChange, keysOnly: boolean): KeyEvent {
  const { kind, key, revision, expiresAtMs, type } = change;
  const kv = { key, value: keysOnly ? noBytes : change.value, revision, expiresAtMs };
  return { kind: eventKinds[kind], kv: type === undefined ? kv : { ...kv, type } };
}

export function measureEvent({ kv }: KeyEvent): number {
  return (
    eventOverheadBytes +
    (kv?.key.length ?? 0) +
    (kv?.value.length ?? 0) +
    (kv?.lease?.key.length ?? 0)
  );
}

interface EncodedEvents {
  readonly events: readonly KeyEvent[];
  readonly bytes: Uint8Array;
}

/** Caches the latest encoded list of events, by its first event. */
const encodedLists = new WeakMap<KeyEvent, EncodedEvents>();

function encodeEvents(events: readonly KeyEvent[]): Uint8Array {
  const [first] = events;
  if (first === undefined) return noBytes;
  const known = encodedLists.get(first);
  if (known?.events.length === events.length && known.events.every((e, n) => e === events[n]))
    return known.bytes;
  const bytes = rpc.watch.reply.encode({ events: [...events] });
  encodedLists.set(first, { events, bytes });
  return bytes;
}

/**
 * Encodes a reply's events and its token separately. Concatenated protobuf messages decode as one
 * merged message, so the events are encoded once for all watchers that receive the same ones.
 */
export function encodeWatchReply(reply: WatchReply): readonly [Uint8Array, Uint8Array] {
  const { events, ...progress } = reply;
  return [encodeEvents(events), rpc.watch.reply.encode(progress)];
}
