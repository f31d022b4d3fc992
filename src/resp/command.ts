/** What a Redis command is: its name, its shape as clients are told it, and what it does. */
import type { AccessControl } from '../auth/access.js';
import type { Keyspace } from '../shard/values/keyspace.js';
import type { ClusterTopology } from './cluster-topology.js';
import type { Reply, RespVersion } from './reply.js';
import type { KeyCount } from './key-count.js';
import type { Listening } from './messages/listening.js';
import type { Messages } from './messages/messages.js';
import type { Login } from './login.js';
import type { Parameters } from './parameters.js';
import type { ScanCursors } from './commands/scan-cursors.js';
import type { Store } from './store.js';

/** Part of INFO: values by their names. */
export type Section = Readonly<Record<string, string | number>>;

/** MULTI and WATCH of a connection. */
export interface TransactionState {
  begin(): Reply;
  discard(): Reply;
  unwatch(): void;
  /** Ends it, and unwatches all keys. */
  forget(): void;
}

/** What a command may know and change of its connection. */
export interface Caller {
  readonly isGone: boolean;
  readonly id: number;
  version: RespVersion;
  name: string;
  /** Said READONLY: followers answer its reads, too. */
  readsReplicas: boolean;
  readonly listening: Listening;
  /** The connection ends behind the reply. */
  isLeaving: boolean;
  readonly transaction: TransactionState;
  readonly login: Login;
  /** Aborted when the running blocking command has to end: by CLIENT UNBLOCK, or because the client has gone. */
  readonly unblocked: AbortSignal | undefined;
  /** The reply of the blocking command then, unless it has already taken an element. */
  readonly farewell: Reply;
}

export interface CommandContext {
  readonly store: Pick<
    Store,
    'slotOf' | 'limits' | 'read' | 'write' | 'scan' | 'perform' | 'monotonicMs'
  >;
  readonly messages: Messages;
  /** What this node remembers of scans, for all connections. */
  readonly cursors: ScanCursors;
  readonly caller: Caller;
  /** Undefined on a port for clients without cluster mode. */
  readonly cluster?: ClusterTopology | undefined;
  /** What this node tells of itself, in sections of INFO. */
  readonly info: () => Readonly<Record<string, Section>>;
  /** The keys that INFO reports: the same that DBSIZE counts. */
  readonly keyCount?: KeyCount;
  readonly wallMs: () => number;
  /** Ends the wait of another client of this port with a reply. Resolves to whether the client got that reply. */
  readonly unblock?: (client: number, reply: Reply) => Promise<boolean> | boolean;
  /** A command begins; the function is called with the code of its error, or with none. */
  readonly onCommand?: (name: string) => (error: string) => void;
  /** A command has a wrong number of words. */
  readonly onMalformed?: (name: string) => void;
  /** INFO begins to count anew. */
  readonly resetCounts?: () => void;
  /** What CONFIG sets, for all connections. */
  readonly parameters: Parameters;
  /** Absent: there are no rights to check. */
  readonly accessControl?: AccessControl | undefined;
  /** Whether a client may delete all keys at once. */
  readonly mayFlush: boolean;
  /** Counts the keys of all shards. Rejects with KvError. */
  readonly countKeys: () => Promise<number>;
}

interface CommandShape {
  /** In lower case. */
  readonly name: string;
  /** Number of words with the name; negative: at least as many. */
  readonly arity: number;
  readonly flags: readonly ('readonly' | 'write' | 'fast')[];
  /** Places of the first and last key, and the step between them; [0, 0, 0]: it has none. A last of -1: up to the end. */
  readonly keys: readonly [first: number, last: number, step: number];
  /** It sends a message, so it takes effect after all earlier commands of its connection (rule D69). */
  readonly publishes?: boolean;
  /** For keys whose places depend on other words; `words` with the name. */
  readonly keysIn?: (words: readonly Buffer[]) => readonly Buffer[];
}

/** A command that the node carries out that the client is connected to. */
export interface NodeCommand extends CommandShape {
  /** `words` without the name. Rejects with KvError, or with CommandError for a mistake of the client. */
  readonly run: (words: readonly Buffer[], context: CommandContext) => Reply | Promise<Reply>;
}

/** A command on the values of its keys, all in one slot. The leader of the slot carries it out. */
export interface SlotCommand extends CommandShape {
  /**
   * `words` without the name. Throws CommandError and WrongType before it has changed anything. It may be called
   * several times over, each time with the keys as they are then.
   */
  readonly act: (words: readonly Buffer[], keys: Keyspace) => Reply | Promise<Reply>;
  /** All words as every node understands them, where the command names what only this node may remember. */
  readonly spelledOut?: (words: readonly Buffer[]) => readonly Buffer[];
  /** It waits for a value while its reply is nil. Undefined: it never does. */
  readonly waits?: Waits;
}

export interface Waits {
  readonly type: 'list' | 'zset';
  /** Number of its keys that may get the value, from the first on. */
  readonly keysMax: number;
  /** Place of the timeout among all words; negative: from the end. */
  readonly timeoutAt: number;
}

export type Command = NodeCommand | SlotCommand;

/** A mistake in the arguments; the message is the reply. */
export class CommandError extends Error {
  override readonly name = 'CommandError';
}

export const noKeys = [0, 0, 0] as const;
export const firstKey = [1, 1, 1] as const;

/** The keys among all words of a command. */
export function keysOf({ keys, keysIn }: Command, words: readonly Buffer[]): readonly Buffer[] {
  if (keysIn !== undefined) return keysIn(words);
  const { 0: first, 1: last, 2: step } = keys;
  if (first === 0) return [];
  if (first === last) return words.slice(first, first + 1);
  const end = last < 0 ? words.length + last : last;
  return words.filter((_, at) => at >= first && at <= end && (at - first) % step === 0);
}
