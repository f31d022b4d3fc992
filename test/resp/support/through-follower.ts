/**
 * Mocha root hooks that send the Redis command tests through the plain port of a real node that does not lead, instead of
 * to values in memory: `mocha --require ./dist/test/resp/support/through-follower.js FILES`.
 */
import type { Context, RootHookObject } from 'mocha';
import { extractKeys } from '../../../src/resp/definition/command.js';
import { findCommand } from '../../../src/resp/commands/command-table.js';
import { CommandError } from '../../../src/resp/protocol/errors.js';
import type { RespVersion } from '../../../src/resp/protocol/reply.js';
import { followerOf, startCluster, type RunningCluster } from '../../processes/support/fixture.js';
import { RawConnection } from './raw-connection.js';

export interface CommandTarget {
  /** Returns the bytes of the reply. */
  send(argv: readonly Buffer[]): Promise<Buffer>;
}

let fixture: RunningCluster | undefined;
let connection: RawConnection | undefined;
let tags = 0;

export const mochaHooks: RootHookObject = {
  async beforeAll(this: Context): Promise<void> {
    this.timeout(60_000);
    fixture = await startCluster({ redis: true, shards: 4 });
  },
  async afterAll(): Promise<void> {
    connection?.close();
    await fixture?.stop();
  },
};

/**
 * Connects to a follower, or returns undefined when these hooks are not in use. A fresh prefix is
 * added to all keys and stripped from replies, so each test starts with no keys. The prefix is a hash
 * tag, unless the keys are to be spread over the shards.
 */
export async function connectToFollower(
  version: RespVersion,
  isSpread = false,
): Promise<CommandTarget | undefined> {
  if (fixture === undefined) return undefined;
  const { redisPlainAddress = '' } = fixture.cluster.node(await followerOf(fixture.cluster));
  connection?.close();
  const opened = RawConnection.toPort(Number(redisPlainAddress.split(':').at(-1)));
  connection = opened;
  await opened.send([Buffer.from('HELLO'), Buffer.from(String(version))]);
  const tag = isSpread ? `:tag${tags++}:` : `{tag${tags++}}`;
  const taggedKey = new RegExp(`\\$(\\d+)\r\n\\${tag}`, 'g');
  return {
    send: async (argv) => {
      const keys = findKeys(argv);
      const sent = argv.map((arg) =>
        keys.includes(arg) ? Buffer.concat([Buffer.from(tag), arg]) : arg,
      );
      const reply = (await opened.send(sent)).toString('latin1');
      const untagged = reply.replace(
        taggedKey,
        (_, length) => `$${Number(length) - tag.length}\r\n`,
      );
      // An error such as NOGROUP names the key without a length.
      return Buffer.from(reply.startsWith('-') ? reply.replaceAll(tag, '') : untagged, 'latin1');
    },
  };
}

function findKeys(argv: readonly Buffer[]): readonly Buffer[] {
  const command = findCommand(argv[0]);
  try {
    return command?.kind === 'slot' ? extractKeys(command, argv) : [];
  } catch (error) {
    // The node answers a command whose keys cannot be found with this same error.
    if (error instanceof CommandError) return [];
    throw error;
  }
}
