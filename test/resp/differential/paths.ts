/** Sends commands along one of the paths, and returns the reply to each of them. */
import { extractKeys } from '../../../src/resp/definition/command.js';
import { commands as commandTable } from '../../../src/resp/commands/command-table.js';
import { isWrite, type Argv, type Path, type Step } from './cases.js';
import type { ConnectionRing } from './connection-ring.js';
import type { Reply } from './connection.js';
import { missingReply } from './oracle.js';
import { mainKey } from './words.js';

/** In the arguments of this script, each command follows its length. */
const sharedScript = `
  local replies, at = {}, 1
  while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
    at = last + 1
  end
  return replies`;

let scriptCount = 0;

/**
 * Quorate remembers that a script has left its slot, and then always runs it across slots. A script
 * that is to run in one slot therefore needs a source of its own.
 */
function createScript(path: Path): string {
  return path === 'script in one slot' ? `${sharedScript} -- ${++scriptCount}` : sharedScript;
}

function listKeys(commands: readonly Argv[]): string[] {
  const keys = commands.flatMap((argv) => {
    const command = commandTable.get(argv[0]?.toLowerCase() ?? '');
    const words = argv.map((word) => Buffer.from(word, 'latin1'));
    return command === undefined ? [] : extractKeys(command, words).map(String);
  });
  return [...new Set([mainKey, ...keys])];
}

/**
 * Returns the keys of a script that does not declare those of its commands. A round reads locally only on
 * shards that it has already called, so about half of the scripts across slots name a key on each of the four.
 */
function listOtherKeys(path: Path, commands: readonly Argv[]): string[] {
  const namesAllShards = path === 'script across slots' && commands.flat().length % 2 === 0;
  return namesAllShards ? ['b', 'c', 'd', 'e'].map((tag) => `{${tag}}unused`) : [mainKey];
}

export async function sendAlongPath(
  ring: ConnectionRing,
  { path, declaresKeys }: Omit<Step, 'operations'>,
  commands: readonly Argv[],
): Promise<readonly Reply[]> {
  /** If the transaction or script has failed as a whole, its reply stands for each command. */
  const unpack = (reply = missingReply): readonly Reply[] =>
    reply.items.length === commands.length ? reply.items : commands.map(() => reply);
  switch (path) {
    case 'alone': {
      const replies: Reply[] = [];
      for (const argv of commands) replies.push(...(await ring.send([argv])));
      return replies;
    }
    case 'pipeline':
      return ring.send(commands);
    case 'MULTI in one slot':
    case 'MULTI across slots': {
      const connection = ring.take();
      if (declaresKeys) await connection.send([['WATCH', ...listKeys(commands)]]);
      return unpack((await connection.send([['MULTI'], ...commands, ['EXEC']])).at(-1));
    }
    case 'script in one slot':
    case 'script across slots': {
      const script = createScript(path);
      const keys = declaresKeys ? listKeys(commands) : listOtherKeys(path, commands);
      // In Redis, PFCOUNT stores its result, so a read-only script cannot call it.
      const suffix = commands.some((argv) => isWrite(argv) || argv[0] === 'PFCOUNT') ? '' : '_RO';
      const [hash] = declaresKeys ? await ring.send([['SCRIPT', 'LOAD', script]]) : [];
      const call = hash ? [`EVALSHA${suffix}`, hash.text ?? ''] : [`EVAL${suffix}`, script];
      const args = commands.flatMap((argv) => [String(argv.length), ...argv]);
      const [reply] = await ring.send([[...call, String(keys.length), ...keys, ...args]]);
      return unpack(reply);
    }
  }
}
