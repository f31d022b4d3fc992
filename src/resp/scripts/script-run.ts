/** A run of a script: what it calls works on the values of the keys that it was given. */
import { WrongType, type Keyspace } from '../../shard/values/keyspace.js';
import { wrongNumber } from '../arguments.js';
import { CommandError, keysOf, noKeys, type SlotCommand } from '../command.js';
import type { LuaValue } from './lua-values.js';
import { runLua } from './lua.js';
import { array, bulk, doubleText, error, ok, type Reply, type RespVersion } from '../reply.js';
import { luaReply, replyOf } from './script-replies.js';
import { reads } from '../commands/slot-command.js';

export interface ScriptRun {
  readonly code: string;
  /** Names the script in its errors. */
  readonly hash: string;
  readonly keys: readonly Buffer[];
  readonly words: readonly Buffer[];
  readonly isReadOnly: boolean;
  readonly keyspace: Keyspace;
  /** The commands that it may call. */
  readonly commandOf: (name: string) => SlotCommand | undefined;
}

/** These commands block, belong to a connection, administer the server, or run scripts. */
const refused: ReadonlySet<string> = new Set(
  `eval evalsha eval_ro evalsha_ro script multi exec discard watch unwatch client subscribe psubscribe
  ssubscribe unsubscribe punsubscribe sunsubscribe auth hello quit reset acl config cluster function
  blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop`.split(/\s+/),
);

/** The time against which keys expire. */
const time = reads(
  'time',
  1,
  (_, { nowMs }) => array([Math.floor(nowMs / 1000), (nowMs % 1000) * 1000].map(String).map(bulk)),
  noKeys,
);

const ping = reads(
  'ping',
  -1,
  ([text, ...more]) => {
    if (more.length > 0) throw wrongNumber('ping');
    return text === undefined ? { kind: 'status', text: 'PONG' } : bulk(text);
  },
  noKeys,
);

/** Clients get these commands from their node, and scripts from the leader that runs them. */
const withoutKeys = new Map([time, ping].map((command) => [command.name, command]));

const latin1 = (word: Buffer): string => word.toString('latin1');

/** Rejects with KvError if the script has to be stopped. */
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
  /** The form of replies that the script wants. */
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
    const command = this.commandOf(latin1(first).toLowerCase());
    const { arity } = command;
    if (arity > 0 ? words.length !== arity : words.length < -arity)
      throw new CommandError('ERR Wrong number of args calling Redis command from script');
    const other = keysOf(command, words).find((key) => !this.names.has(latin1(key)));
    if (other !== undefined)
      throw new CommandError(
        `ERR Script attempted to access the key '${other.toString()}', which it was not given: name it among the keys`,
      );
    return command.act(words.slice(1), this.run.keyspace);
  }

  private commandOf(name: string): SlotCommand {
    if (refused.has(name))
      throw new CommandError('ERR This Redis command is not allowed from script');
    const command = withoutKeys.get(name) ?? this.run.commandOf(name);
    if (command === undefined)
      throw new CommandError('ERR Unknown Redis command called from script');
    if (this.run.isReadOnly && command.flags.includes('write'))
      throw new CommandError('ERR Write commands are not allowed from read-only scripts.');
    return command;
  }
}

function wordOf(value: LuaValue): Buffer {
  if (typeof value === 'number') return Buffer.from(doubleText(value));
  if (typeof value === 'string') return Buffer.from(value, 'latin1');
  throw new CommandError('ERR Lua redis lib command arguments must be strings or integers');
}
