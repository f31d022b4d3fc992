/** The commands of hash field expiry, such as HEXPIRE, HTTL and HSETEX, and the similar HGETDEL. */
import { noBytes } from '../../../runtime/bytes.js';
import type { HashValue } from '../../../shard/values/hash-value.js';
import type { KeyspaceEvent } from '../../../shard/values/keyspace-events.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SlotCommand, SlotHandler } from '../../definition/command.js';
import { array, bulkOrNil, integer, type Reply } from '../../protocol/reply.js';
import { findHashOrEmpty } from '../hash.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { expireConditions, type ExpiryFormat } from '../support/expiry-time.js';
import {
  parseExpireArguments,
  parseFieldExpiry,
  parseFieldList,
  parseFieldOptions,
} from './field-arguments.js';

const define = createCommandBuilder('hash');

const fieldReplies = {
  noField: integer(-2),
  noExpiry: integer(-1),
  conditionFailed: integer(0),
  changed: integer(1),
  deleted: integer(2),
};

/** Applies one command to several fields of a hash. */
class FieldCommand {
  readonly hash: HashValue;
  private readonly keyspace: TransactionKeyspace;
  private readonly key: Buffer;
  /** The notification for the changed fields. A command changes all its fields in the same way. */
  private event: KeyspaceEvent | undefined;

  /** Throws WrongTypeError, which Redis reports before any error in the other arguments. */
  constructor(keyspace: TransactionKeyspace, [key = noBytes]: readonly Buffer[]) {
    this.keyspace = keyspace;
    this.key = key;
    this.hash = findHashOrEmpty(keyspace, key);
  }

  /** Collects the reply for each field, and then sends one notification if any has changed. */
  async mapFields(
    fields: readonly Buffer[],
    visit: (name: Buffer) => Promise<Reply>,
  ): Promise<Reply> {
    this.hash.expect(fields);
    const replies: Reply[] = [];
    for (const name of fields) replies.push(await visit(name));
    if (this.event !== undefined) this.keyspace.notify(this.event, this.key);
    return array(replies);
  }

  /** Sets a field's expiry. A time in the past deletes the field, and 0 removes the expiry. */
  async changeExpiry(name: Buffer, expiresAtMs: number, condition = ''): Promise<Reply> {
    const old = await this.hash.getExpiry(name);
    if (old === undefined) return fieldReplies.noField;
    if (old === 0 && expiresAtMs === 0) return fieldReplies.noExpiry;
    if (expireConditions[condition]?.(expiresAtMs, old) === false)
      return fieldReplies.conditionFailed;
    if (isInPast(expiresAtMs, this.keyspace)) {
      await this.deleteField(name);
      return fieldReplies.deleted;
    }
    await this.hash.setExpiry(name, expiresAtMs);
    this.event = expiresAtMs === 0 ? 'hpersist' : 'hexpire';
    return fieldReplies.changed;
  }

  async deleteField(name: Buffer): Promise<void> {
    if (await this.hash.delete(name)) this.event = 'hdel';
  }
}

function isInPast(expiresAtMs: number, { nowMs }: TransactionKeyspace): boolean {
  return expiresAtMs > 0 && expiresAtMs <= nowMs;
}

function defineExpireCommand(name: string, form: ExpiryFormat): SlotCommand {
  const execute: SlotHandler = (args, keyspace) => {
    const command = new FieldCommand(keyspace, args);
    const expiresAtMs = parseFieldExpiry(args[1], { form, nowMs: keyspace.nowMs, command: name });
    const { fields, condition } = parseExpireArguments(args);
    return command.mapFields(fields, (field) =>
      command.changeExpiry(field, expiresAtMs, condition),
    );
  };
  return define.write(name, -6, execute, { isBulk: true, needsDiskSpace: false });
}

function defineTtlCommand(name: string, form: ExpiryFormat): SlotCommand {
  const unitMs = form.startsWith('EX') ? 1000 : 1;
  const execute: SlotHandler = (args, keyspace) => {
    const command = new FieldCommand(keyspace, args);
    return command.mapFields(parseFieldList(args), async (field) => {
      const expiresAtMs = await command.hash.getExpiry(field);
      if (expiresAtMs === undefined) return fieldReplies.noField;
      if (expiresAtMs === 0) return fieldReplies.noExpiry;
      // Even an absolute expiry needs the leader, which alone can convert it from log time.
      const { nowMs } = keyspace;
      const ms = form.endsWith('AT') ? expiresAtMs : Math.max(0, expiresAtMs - nowMs);
      return integer(Math.ceil(ms / unitMs));
    });
  };
  return define.read(name, -5, execute, { isBulk: true });
}

const hpersist: SlotHandler = (args, keyspace) => {
  const command = new FieldCommand(keyspace, args);
  return command.mapFields(parseFieldList(args), (field) => command.changeExpiry(field, 0));
};

const hgetdel: SlotHandler = (args, keyspace) => {
  const command = new FieldCommand(keyspace, args);
  return command.mapFields(parseFieldList(args), async (field) => {
    const value = await command.hash.get(field);
    await command.deleteField(field);
    return bulkOrNil(value);
  });
};

const hgetex: SlotHandler = (args, keyspace) => {
  const command = new FieldCommand(keyspace, args);
  const { fields, expiry = 'keep' } = parseFieldOptions('hgetex', args, keyspace.nowMs);
  return command.mapFields(fields, async (field) => {
    const value = await command.hash.get(field);
    if (expiry !== 'keep') await command.changeExpiry(field, expiry);
    return bulkOrNil(value);
  });
};

const hsetex: SlotHandler = async (args, keyspace) => {
  const [key = noBytes] = args;
  const options = parseFieldOptions('hsetex', args, keyspace.nowMs);
  const { fields, expiry = 0, mustKeyExist, mustFieldsExist } = options;
  const found = findHashOrEmpty(keyspace, key);
  if (mustKeyExist === (found.size === 0)) return integer(0);
  found.expect(fields, 0, 2);
  for (let index = 0; mustFieldsExist !== undefined && index < fields.length; index += 2) {
    const exists = (await found.get(fields[index] ?? noBytes)) !== undefined;
    if (exists !== mustFieldsExist) return integer(0);
  }
  const hash = keyspace.getOrCreate(key, 'hash');
  for (let index = 0; index < fields.length; index += 2)
    await hash.set(fields[index] ?? noBytes, fields[index + 1] ?? noBytes, expiry);
  keyspace.notify('hset', key);
  if (expiry === 'keep' || expiry === 0) return integer(1);
  const hasExpired = isInPast(expiry, keyspace);
  for (let index = 0; hasExpired && index < fields.length; index += 2)
    await hash.delete(fields[index] ?? noBytes);
  keyspace.notify(hasExpired ? 'hdel' : 'hexpire', key);
  return integer(1);
};

export const hashExpiryCommands: readonly SlotCommand[] = [
  defineExpireCommand('hexpire', 'EX'),
  defineExpireCommand('hpexpire', 'PX'),
  defineExpireCommand('hexpireat', 'EXAT'),
  defineExpireCommand('hpexpireat', 'PXAT'),
  defineTtlCommand('httl', 'EX'),
  defineTtlCommand('hpttl', 'PX'),
  defineTtlCommand('hexpiretime', 'EXAT'),
  defineTtlCommand('hpexpiretime', 'PXAT'),
  define.write('hpersist', -5, hpersist, { isBulk: true, needsDiskSpace: false }),
  define.write('hgetdel', -5, hgetdel, { isBulk: true, needsDiskSpace: false }),
  define.write('hgetex', -5, hgetex, { isBulk: true }),
  define.write('hsetex', -6, hsetex, { isBulk: true }),
];
