/**
 * Collects what a part of the replication stream has done to one large value, so that Quorate's copy
 * can be updated without copying it whole.
 *
 * For most types, the commands are replayed. For a hash, the changed fields are read from the source
 * instead, because a field may expire in Quorate before the command that extends its TTL arrives.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { ValueType } from '../../../rdb/format.js';
import { sumByteLengths } from '../../kv/collection-steps.js';
import type { Change } from './change-reader.js';

/**
 * The commands that can be replayed, because they use one key and are deterministic. Redis rewrites
 * others before it replicates them, such as SPOP to SREM.
 */
const replayableCommands: Readonly<Record<Exclude<ValueType, 'hash'>, RegExp>> = {
  string: /^(append|setbit|setrange|bitfield)$/,
  list: /^([lr]pushx?|[lr]pop|lset|linsert|lrem|ltrim)$/,
  set: /^(sadd|srem)$/,
  zset: /^(zadd|zincrby|zrem|zpopmin|zpopmax|zremrangeby(score|rank))$/,
  stream: /^(xadd|xtrim|xdel|xack|xclaim|xsetid|xgroup|xdelex|xackdel)$/,
};

/** A command without its key. It is replayed as `words`, then the key's name in Quorate, then `args`. */
export interface ReplayedCommand {
  readonly words: readonly [name: string, ...subcommand: Buffer[]];
  readonly args: readonly Buffer[];
}

export class KeyUpdate {
  readonly type: ValueType;
  readonly commands: ReplayedCommand[] = [];
  /** The changed fields of a hash, as latin1 strings. */
  readonly fields = new Set<string>();
  hasNewExpiry = false;
  /** The size of the commands' arguments, which estimates how much the value may have grown. */
  bytes = 0;
  /** True if the commands include a trim that may delete different stream entries in Quorate than it did in Redis. */
  isInexact = false;

  constructor(type: ValueType) {
    this.type = type;
  }

  /** Adds a change to the key. Returns false if only a new copy of the whole value can reflect it. */
  add({ name, args, isAbridged }: Change, key: Buffer): boolean {
    if (isAbridged) return false;
    if (/^(p?expire(at)?|persist)$/.test(name)) return (this.hasNewExpiry = true);
    this.bytes += sumByteLengths(args) - key.length;
    if (this.type === 'hash') {
      const fields = listChangedFields(name, args.slice(1));
      for (const field of fields) this.fields.add(field.toString('latin1'));
      return fields.length > 0;
    }
    const command = replayableCommands[this.type].test(name)
      ? removeKey(name, args)
      : findEffectOfMove(name, args, key);
    if (command !== undefined) this.commands.push(command);
    this.isInexact ||= mayTrimAcknowledged(name, args);
    return command !== undefined;
  }
}

/**
 * Returns true if a command may trim a stream with the policy ACKED. Redis stores a stream in blocks, and
 * such a trim can stop at the end of one. With `MINID ~`, Redis also replicates only some of the deletions.
 */
function mayTrimAcknowledged(name: string, args: readonly Buffer[]): boolean {
  if (name !== 'xadd' && name !== 'xtrim') return false;
  let previous = '';
  for (const arg of args.slice(1)) {
    const word = String(arg).toUpperCase();
    if (word === 'ACKED') return true;
    // The options of XADD end at the entry's id, which is the first number that belongs to no option.
    if (/^\d/.test(word) && !/^(MAXLEN|MINID|LIMIT|=|~)$/.test(previous)) break;
    previous = word;
  }
  return false;
}

function removeKey(name: string, args: readonly Buffer[]): ReplayedCommand {
  const keyIndex = name === 'xgroup' ? 1 : 0;
  return { words: [name, ...args.slice(0, keyIndex)], args: args.slice(keyIndex + 1) };
}

/**
 * Converts SMOVE, LMOVE or RPOPLPUSH to a command that has the same effect on `key` alone. Returns
 * undefined if there is none, as for a destination list, whose new element is not among the arguments.
 */
function findEffectOfMove(
  name: string,
  [from = noBytes, to = noBytes, third = noBytes]: readonly Buffer[],
  key: Buffer,
): ReplayedCommand | undefined {
  if (from.equals(to)) return undefined;
  if (name === 'smove') return { words: [key.equals(from) ? 'srem' : 'sadd'], args: [third] };
  if (!key.equals(from) || (name !== 'rpoplpush' && name !== 'lmove')) return undefined;
  return { words: [/^left$/i.test(String(third)) ? 'lpop' : 'rpop'], args: [] };
}

/** Returns the fields that a command names after its key, or none if it is not a known hash command. */
function listChangedFields(name: string, args: readonly Buffer[]): readonly Buffer[] {
  const isName = (_: Buffer, at: number): boolean => at % 2 === 0;
  if (name === 'hdel') return args;
  if (/^h(m?set|setnx|incrby|incrbyfloat)$/.test(name)) return args.filter(isName);
  if (!/^h(p?expire(at)?|persist|setex|getex|getdel)$/.test(name)) return [];
  // These commands list their fields after `FIELDS count`. A trailing option is mistaken for a field,
  // which only causes one unnecessary read from the source.
  const listed = args.slice(args.findIndex((word) => /^fields$/i.test(String(word))) + 2);
  return name === 'hsetex' ? listed.filter(isName) : listed;
}
