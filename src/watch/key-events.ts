/** Builds and encodes the events of KV.Watch. */
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import { noBytes } from '../runtime/bytes.js';
import type { KeyChange } from '../shard/history/shard-event.js';
import { rpc } from '../wire/rpc.js';
import type { WatchReply } from './watch-types.js';
import { readStringLength } from '../shard/values/string/chunk-codec.js';

/** The most bytes that an encoded event needs besides its key and value. */
const eventOverheadBytes = 48;

const eventKinds = {
  put: KeyEventKind.PUT,
  delete: KeyEventKind.DELETE,
  expired: KeyEventKind.EXPIRED,
} as const;

/** The log entry that an event comes from. */
interface EventOrigin {
  readonly shard: number;
  readonly generation: number;
  readonly index: number;
}

/** A put of an expanded string. Its value is the string's metadata and delta. */
export type StringChange = KeyChange & EventOrigin;

/** An event that cannot be sent until `StringVersions` has supplied its value. */
interface IncompleteEvent extends KeyEvent {
  readonly change: StringChange;
}

export function toKeyEvent(
  change: KeyChange,
  keysOnly: boolean,
  origin: EventOrigin,
): KeyEvent | IncompleteEvent {
  const { key, revision, expiresAtMs, type } = change;
  const kind = eventKinds[change.kind];
  const kv = { key, value: keysOnly ? noBytes : change.value, revision, expiresAtMs };
  if (type === undefined || (type === 'string' && kv.value.length === 0)) return { kind, kv };
  const event = { kind, kv: { ...kv, type } };
  return type === 'string' ? { ...event, change: { ...change, ...origin } } : event;
}

/** Returns true if an event still holds the delta of an expanded string instead of its value. */
export function lacksValue(event: KeyEvent): event is IncompleteEvent {
  return event.kv?.type === 'string';
}

/** Returns the size of an event as it will be sent. An expanded string counts with its whole length. */
export function measureEvent({ kv }: KeyEvent): number {
  return (
    eventOverheadBytes +
    (kv?.key.length ?? 0) +
    (kv?.type === 'string' ? readStringLength(kv.value) : (kv?.value.length ?? 0)) +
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

type Progress = Omit<WatchReply, 'events'>;

/** Caches the last encoded resume token and flags, because all watchers of an event get the same ones. */
let latestProgress: { readonly progress: Progress; readonly bytes: Uint8Array } | undefined;

function encodeProgress(reply: WatchReply): Uint8Array {
  if (latestProgress === undefined || !isSameProgress(latestProgress.progress, reply)) {
    const { events: _events, ...progress } = reply;
    latestProgress = { progress, bytes: rpc.watch.reply.encode(progress) };
  }
  return latestProgress.bytes;
}

function isSameProgress(a: Progress, b: Progress): boolean {
  return (
    a.resumeToken === b.resumeToken &&
    a.listingToken === b.listingToken &&
    a.catchingUp === b.catchingUp &&
    a.retained === b.retained
  );
}

/**
 * Encodes a reply's events and its token separately. Concatenated protobuf messages decode as one
 * merged message, so each part is encoded once for all watchers that receive it.
 */
export function encodeWatchReply(reply: WatchReply): readonly [Uint8Array, Uint8Array] {
  return [encodeEvents(reply.events), encodeProgress(reply)];
}
