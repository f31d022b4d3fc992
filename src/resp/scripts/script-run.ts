/**
 * Executes one Lua script. The commands that the script calls operate on the job's keyspace, and
 * may access only the declared keys.
 */
import { WrongType, type Keyspace } from '../../shard/values/keyspace.js';
import { CommandError, keysOf, matchesArity, type Command } from '../command.js';
import { doubleText, error, ok, type Reply, type RespVersion } from '../protocol/reply.js';
import type { LuaValue } from './lua-values.js';
import { runLua } from './lua.js';
import { luaReply, replyOf } from './script-replies.js';

export interface ScriptRun {
  readonly code: string;
  /** The script's SHA-1 hash, which identifies the script in error messages. */
  readonly hash: string;
  readonly keys: readonly Buffer[];
  readonly words: readonly Buffer[];
  readonly isReadOnly: boolean;
  readonly keyspace: Keyspace;
  /** Looks up a command that the script calls, by its lower-case name. */
  readonly commandOf: (name: string) => Command | undefined;
}

const latin1 = (word: Buffer): string => word.toString('latin1');

/**
 * Executes a script and returns its reply. Rejects with KvError if the script had to be stopped.
 */
export async function runScript(run: ScriptRun): Promise<Reply> {
  const { code, hash, keys, words, keyspace } = run;
  const host = new ScriptHost(run);
  const result = await runLua(
    { source: code, keys: keys.map(latin1), words: words.map(latin1), seed: keyspace.random() },
    (name, values) => host.answer(name, values),
  );
  if (result.kind === 'value') return replyOf(result.value, host.version);
  const line = result.line > 0 ? `:${result.line}` : '';
  return error(`${result.text} script: ${hash}, on @user_script${line}.`);
}

class ScriptHost {
  /** The protocol version that the script selected with `redis.setresp`. */
  version: RespVersion = 2;
  private readonly run: ScriptRun;
  private readonly names: ReadonlySet<string>;

  constructor(run: ScriptRun) {
    this.run = run;
    this.names = new Set(run.keys.map(latin1));
  }

  async answer(name: string, values: readonly LuaValue[]): Promise<LuaValue> {
    try {
      const reply = name === 'setresp' ? this.setVersion(values[0]) : await this.call(values);
      return luaReply(reply, this.version);
    } catch (problem) {
      if (!(problem instanceof CommandError || problem instanceof WrongType)) throw problem;
      return luaReply(error(problem.message), this.version);
    }
  }

  private setVersion(version: LuaValue): Reply {
    if (version !== 2 && version !== 3) throw new CommandError('ERR RESP version must be 2 or 3.');
    this.version = version;
    return ok;
  }

  private call(values: readonly LuaValue[]): Reply | Promise<Reply> {
    const words = values.map(wordOf);
    const [first] = words;
    if (first === undefined)
      throw new CommandError('ERR Please specify at least one argument for this redis lib call');
    const command = this.run.commandOf(latin1(first).toLowerCase());
    if (command?.forbiddenInScripts === true)
      throw new CommandError('ERR This Redis command is not allowed from script');
    const execute = command?.kind === 'slot' ? command.execute : command?.executeInScript;
    if (command === undefined || execute === undefined)
      throw new CommandError('ERR Unknown Redis command called from script');
    if (this.run.isReadOnly && command.flags.includes('write'))
      throw new CommandError('ERR Write commands are not allowed from read-only scripts.');
    if (!matchesArity(command, words))
      throw new CommandError('ERR Wrong number of args calling Redis command from script');
    const other = keysOf(command, words).find((key) => !this.names.has(latin1(key)));
    if (other !== undefined)
      throw new CommandError(
        `ERR Script attempted to access the key '${other.toString()}', which it was not given: name it among the keys`,
      );
    return execute(words.slice(1), this.run.keyspace);
  }
}

function wordOf(value: LuaValue): Buffer {
  if (typeof value === 'number') return Buffer.from(doubleText(value));
  if (typeof value === 'string') return Buffer.from(value, 'latin1');
  throw new CommandError('ERR Lua redis lib command arguments must be strings or integers');
}
