/** `Watch`, the async iterator that `watch()` returns in both client APIs. */
import {
  KeyEventKind,
  type KeyEvent,
  type KeyValueMessage,
  type KeyWatchRequest,
} from '../../../proto/messages.js';
import { invalid, type KvError } from '../../runtime/errors.js';
import { unwatchAbort, watchAbort } from '../abort-watch.js';
import { encodeText } from '../store/codecs.js';
import {
  booleanRule,
  checkOptions,
  functionRule,
  type OptionRules,
  type ValidationRule,
} from '../store/options.js';
import { asKvError } from '../unary-call.js';
import { streamWatchBatches, type WatchBatch, type WatchStreamContext } from './watch-stream.js';

/** Where a watch starts. By default it reports the changes from now on. */
export interface WatchStart {
  /** Continues from the `resumeToken` of an earlier watch of the same keys. It takes precedence over `current`. */
  readonly resumeToken?: string | undefined;
  /** Starts with the existing keys as `put` events, followed by `synced`. A slow listing also has changes among them. */
  readonly current?: boolean | undefined;
  /** Throws KV_COMPACTED instead of yielding `reset`. */
  readonly strict?: boolean | undefined;
}

/** Reports the outages of an established watch while its loop waits for an event. An exception ends the loop. */
export interface ConnectionListeners {
  /** Is called when the watch loses its node. It keeps trying, and what it has reported may become outdated. */
  readonly onDisconnect?: ((error: KvError) => void) | undefined;
  /** Is called with the first event or heartbeat that shows that the watch has recovered. */
  readonly onReconnect?: (() => void) | undefined;
}

export const connectionRules: OptionRules<ConnectionListeners> = {
  onDisconnect: functionRule,
  onReconnect: functionRule,
};

type KeyPredicate = (key: Uint8Array) => boolean;

/** The request of `QuorateClient.watch`, which needs either `key` or `prefix`. Strings are encoded as UTF-8. */
export interface KeyWatch extends WatchStart, ConnectionListeners {
  readonly key?: Uint8Array | string | undefined;
  /** The empty prefix matches all keys. */
  readonly prefix?: Uint8Array | string | undefined;
  /** Omits the values from the events. */
  readonly keysOnly?: boolean | undefined;
}

export interface WatchEventBase {
  /** The position after this event. Only the last of the events that arrived together has one. */
  readonly resumeToken: string | undefined;
}

/**
 * `synced` follows the existing keys. `reset` means that events were lost: discard what you know, because the existing
 * keys follow again, and then `synced`.
 */
export type WatchMark = WatchEventBase & ({ readonly kind: 'synced' } | { readonly kind: 'reset' });

export type KeyWatchEvent =
  | WatchMark
  | (WatchEventBase & {
      readonly kind: 'put' | 'delete' | 'expired';
      readonly kv: KeyValueMessage;
    });

export const watchStartRules: OptionRules<WatchStart> = {
  resumeToken: {
    expected: 'the resumeToken of a watch',
    accepts: (value) => typeof value === 'string' && /^[\w-]{2,}$/.test(value),
  },
  current: booleanRule,
  strict: booleanRule,
};
const keyRule: ValidationRule = {
  expected: 'a string or a Uint8Array',
  accepts: (value) => typeof value === 'string' || value instanceof Uint8Array,
};
const keyWatchRules: OptionRules<KeyWatch> = {
  key: keyRule,
  prefix: keyRule,
  keysOnly: booleanRule,
  ...watchStartRules,
  ...connectionRules,
};

/**
 * The events of a key or prefix. Each key's events arrive once and in order, and the watch moves to another node by
 * itself. It reads from the network only as fast as the loop consumes events.
 *
 * The loop ends without an error after `break`, `close()`, the abort of its signal, or the client's `close()`. It
 * throws a KvError if the watch is not established within the timeout, or if no other node could help, as with
 * KV_FORBIDDEN. Until then the watch keeps the process alive.
 */
export class Watch<Event> implements AsyncIterable<Event> {
  private readonly cursor: WatchCursor;
  private readonly convert: (event: KeyWatchEvent) => Event;

  constructor(cursor: WatchCursor, convert: (event: KeyWatchEvent) => Event) {
    this.cursor = cursor;
    this.convert = convert;
  }

  /** Resolves when the watch is established, so that it reports every write that starts afterwards. */
  get ready(): Promise<void> {
    return this.cursor.ready;
  }

  /**
   * A position that is safe to store once the events so far have been handled: it is never ahead of them. Heartbeats
   * advance it too. It is undefined while the existing keys are listed, and before a watch from now is established.
   */
  get resumeToken(): string | undefined {
    return this.cursor.resumeToken;
  }

  /** Whether the watch is established, has not ended, and is not between `onDisconnect` and `onReconnect`. */
  get isConnected(): boolean {
    return this.cursor.isConnected;
  }

  /**
   * True if a `--watch-retain` rule of the node covers this watch, so that it can resume after restarts and long
   * disconnections. It is undefined before `ready`.
   *
   * @example
   * const watch = kv.watch({ prefix: '{flags}/' });
   * await watch.ready;
   * console.log(watch.isRetained); // false
   * watch.close();
   */
  get isRetained(): boolean | undefined {
    return this.cursor.isRetained;
  }

  /** Omits the events of the keys that `accepts` rejects, and returns this watch. Keys include their namespace. */
  filterKeys(accepts: KeyPredicate): this {
    this.cursor.keyFilters.push(accepts);
    return this;
  }

  /** Returns the same watch with converted events. Use it in place of this one. */
  map<Converted>(convert: (event: Event) => Converted): Watch<Converted> {
    return new Watch(this.cursor, (event) => convert(this.convert(event)));
  }

  close(): void {
    this.cursor.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.close();
    return Promise.resolve();
  }

  [Symbol.asyncIterator](): AsyncIterator<Event, undefined> {
    const events = this.cursor.read(this.convert);
    return {
      next: () => events.next(),
      // A generator's own `return` would wait for a pending `next`, and so for the next event.
      return: () => {
        this.close();
        return events.return(undefined);
      },
    };
  }
}

/** Hands out the events of a watch one by one, and tracks the position of those that were handed out. */
export class WatchCursor {
  readonly ready: Promise<void>;
  resumeToken: string | undefined;
  isConnected = false;
  isRetained: boolean | undefined;
  readonly keyFilters: KeyPredicate[] = [];
  private readonly listeners: ConnectionListeners;
  private readonly controller = new AbortController();
  private readonly stopSignals: readonly (AbortSignal | undefined)[];
  private readonly batches: AsyncGenerator<WatchBatch, never>;
  private readonly first: Promise<IteratorResult<WatchBatch, never>>;
  private isRead = false;

  /** Starts the watch. Throws KV_INVALID for a malformed request. */
  constructor(
    request: KeyWatch,
    context: WatchStreamContext & { readonly signal?: AbortSignal | undefined },
  ) {
    this.batches = streamWatchBatches(toWatchRequest(request), context, this.controller.signal);
    this.resumeToken = request.resumeToken;
    this.listeners = request;
    this.stopSignals = [context.signal, context.connections.closed];
    for (const signal of this.stopSignals) watchAbort(signal, this.close);
    if (this.stopSignals.some((signal) => signal?.aborted)) this.close();
    this.first = this.batches.next();
    this.ready = this.first.then(({ value }) => {
      this.isConnected = !this.controller.signal.aborted;
      this.isRetained = value.isRetained;
      if (value.events.length === 0)
        this.resumeToken = formatToken(value.token) ?? this.resumeToken;
    });
    // The loop reports the error too, so the application need not await `ready`.
    this.ready.catch(() => {
      this.unwatchSignals();
    });
  }

  readonly close = (): void => {
    this.unwatchSignals();
    this.isConnected = false;
    this.controller.abort();
  };

  async *read<Event>(convert: (event: KeyWatchEvent) => Event): AsyncGenerator<Event, undefined> {
    if (this.isRead)
      throw invalid('a watch can be iterated only once: start another from its resumeToken');
    this.isRead = true;
    const { signal } = this.controller;
    try {
      for (let next = this.first; ; next = this.batches.next()) {
        const { events: all, token, outage, isRetained } = (await next).value;
        if (signal.aborted) return;
        this.isRetained = isRetained;
        this.reportConnection(outage);
        // Filter first, so that the last remaining event carries the token.
        const events = all.filter(
          ({ kv }) => !kv || this.keyFilters.every((accepts) => accepts(kv.key)),
        );
        const endToken = formatToken(token);
        for (const [index, event] of events.entries()) {
          if (signal.aborted) return;
          const resumeToken = index === events.length - 1 ? endToken : undefined;
          const converted = convert(toWatchEvent(event, resumeToken));
          if (resumeToken !== undefined || event.kind === KeyEventKind.RESET)
            this.resumeToken = resumeToken;
          yield converted;
        }
        if (signal.aborted) return;
        this.resumeToken = endToken ?? this.resumeToken;
      }
    } catch (error) {
      if (signal.aborted) return;
      throw error;
    } finally {
      this.close();
    }
  }

  private reportConnection(outage: KvError | undefined): void {
    if (this.isConnected === (outage === undefined)) return;
    this.isConnected = outage === undefined;
    if (outage === undefined) this.listeners.onReconnect?.();
    else this.listeners.onDisconnect?.(outage);
  }

  private unwatchSignals(): void {
    for (const signal of this.stopSignals) unwatchAbort(signal, this.close);
  }
}

function toWatchRequest(request: KeyWatch): KeyWatchRequest {
  const usage = "watch({ prefix: '{config}/', current: true })";
  checkOptions(request, keyWatchRules, usage);
  const { key, prefix, resumeToken, current = false, strict = false, keysOnly = false } = request;
  const target = key ?? prefix;
  if (target === undefined || (key !== undefined && prefix !== undefined))
    throw invalid(`a watch needs a key or a prefix, and not both. Usage: ${usage}`);
  return {
    key: typeof target === 'string' ? encodeText(target, 'the key') : Buffer.from(target),
    prefix: key === undefined,
    ...(resumeToken !== undefined && { resumeToken: Buffer.from(resumeToken, 'base64url') }),
    current,
    strict,
    keysOnly,
  };
}

function formatToken(token: Uint8Array | undefined): string | undefined {
  return token && Buffer.from(token).toString('base64url');
}

const changeKinds: Readonly<Partial<Record<number, 'put' | 'delete' | 'expired'>>> = {
  [KeyEventKind.PUT]: 'put',
  [KeyEventKind.DELETE]: 'delete',
  [KeyEventKind.EXPIRED]: 'expired',
};

function toWatchEvent(
  { kind: number, kv }: KeyEvent,
  resumeToken: string | undefined,
): KeyWatchEvent {
  if (number === KeyEventKind.SYNCED) return { kind: 'synced', resumeToken };
  if (number === KeyEventKind.RESET) return { kind: 'reset', resumeToken };
  const kind = changeKinds[number];
  if (kind !== undefined && kv) return { kind, kv, resumeToken };
  throw asKvError(new Error(`a watch event of kind ${number} is unknown or has no key`));
}
