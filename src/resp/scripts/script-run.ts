/**
 * Executes one Lua script. The commands that the script calls operate on the job's keyspace, and
 * may access only the declared keys.
 */
import { WrongTypeError, type TransactionKeyspace } from '../../shard/values/keyspace.js';
import { CommandError, extractKeys, matchesArity, type Command } from '../command.js';
import { formatDouble, error, ok, type Reply, type RespVersion } from '../protocol/reply.js';
import type { LuaValue } from './lua-values.js';
import { runLua } from './lua.js';
import { replyToLua, luaToReply } from './script-replies.js';

export interface ScriptExecution {
  /** The script's Lua source, without its shebang line. */
  readonly code: string;
  /** The script's SHA-1 hash, which identifies the script in error messages. */
  readonly hash: string;
  readonly keys: readonly Buffer[];
  readonly args: readonly Buffer[];
  readonly isReadOnly: boolean;
  /** Holds the values of the declared keys, and buffers the script's writes. */
  readonly keyspace: TransactionKeyspace;
  /** Looks up a command that the script calls, by its lower-case name. */
  readonly findCommand: (name: string) => Command | undefined;
}

const toLatin1String = (arg: Buffer): string => arg.toString('latin1');

/**
 * Executes a script and returns its reply. Rejects with KvError if the script had to be stopped.
 */
export async function runScript(execution: ScriptExecution): Promise<Reply> {
  const { code, hash, keys, args, keyspace } = execution;
  const host = new ScriptHost(execution);
  const result = await runLua(
    {
      source: code,
      keys: keys.map(toLatin1String),
      args: args.map(toLatin1String),
      seed: keyspace.random(),
    },
    (name, values) => host.handleCall(name, values),
  );
  if (result.kind === 'value') return luaToReply(result.value, host.version);
  const line = result.line > 0 ? `:${result.line}` : '';
  return error(`${result.text} script: ${hash}, on @user_script${line}.`);
}

class ScriptHost {
  /** The protocol version that the script selected with `redis.setresp`. */
  version: RespVersion = 2;
  private readonly execution: ScriptExecution;
  private readonly declaredKeys: ReadonlySet<string>;

  constructor(execution: ScriptExecution) {
    this.execution = execution;
    this.declaredKeys = new Set(execution.keys.map(toLatin1String));
  }

  async handleCall(name: string, values: readonly LuaValue[]): Promise<LuaValue> {
    try {
      const reply =
        name === 'setresp'
          ? this.setRespVersion(values[0])
          : await this.executeRedisCommand(values);
      return replyToLua(reply, this.version);
    } catch (cause) {
      if (!(cause instanceof CommandError || cause instanceof WrongTypeError)) throw cause;
      return replyToLua(error(cause.message), this.version);
    }
  }

  private setRespVersion(version: LuaValue): Reply {
    if (version !== 2 && version !== 3) throw new CommandError('ERR RESP version must be 2 or 3.');
    this.version = version;
    return ok;
  }

  private executeRedisCommand(values: readonly LuaValue[]): Reply | Promise<Reply> {
    const argv = values.map(luaToArg);
    const [first] = argv;
    if (first === undefined)
      throw new CommandError('ERR Please specify at least one argument for this redis lib call');
    const command = this.execution.findCommand(toLatin1String(first).toLowerCase());
    if (command?.forbiddenInScripts === true)
      throw new CommandError('ERR This Redis command is not allowed from script');
    const execute = command?.kind === 'slot' ? command.execute : command?.executeInScript;
    if (command === undefined || execute === undefined)
      throw new CommandError('ERR Unknown Redis command called from script');
    if (this.execution.isReadOnly && command.flags.includes('write'))
      throw new CommandError('ERR Write commands are not allowed from read-only scripts.');
    if (!matchesArity(command, argv))
      throw new CommandError('ERR Wrong number of args calling Redis command from script');
    const undeclaredKey = extractKeys(command, argv).find(
      (key) => !this.declaredKeys.has(toLatin1String(key)),
    );
    if (undeclaredKey !== undefined)
      throw new CommandError(
        `ERR Script attempted to access the key '${undeclaredKey.toString()}', which it was not given: name it among the keys`,
      );
    return execute(argv.slice(1), this.execution.keyspace);
  }
}

function luaToArg(value: LuaValue): Buffer {
  if (typeof value === 'number') return Buffer.from(formatDouble(value));
  if (typeof value === 'string') return Buffer.from(value, 'latin1');
  throw new CommandError('ERR Lua redis lib command arguments must be strings or integers');
}
