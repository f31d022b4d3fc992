import { expect } from 'chai';
import type { CommandRequest } from '../../../proto/messages.js';
import { UserPermissions } from '../../../src/auth/access.js';
import { defaultLimits } from '../../../src/config/limits.js';
import {
  createCommandMethod,
  type CommandMethodOptions,
} from '../../../src/resp/execution/command-service.js';
import { CallMemory } from '../../../src/router/memory/call-memory.js';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { createTestContext } from '../support/command-context.js';
import { ShardRedis } from '../support/shard-redis.js';

const own = [Buffer.from('{a}own')];
const grant = { user: 'ann', read: own, write: own };
const access = UserPermissions.fromGrant(grant, () => undefined);

function createMethod(server: ShardRedis, onDenied: CommandMethodOptions['onDenied']): UnaryMethod {
  return createCommandMethod({
    ...createTestContext(),
    router: server.router,
    jobs: server.jobs,
    limits: defaultLimits,
    onDenied,
  });
}

describe('D111: the permissions of a script that arrives through the Command RPC', () => {
  let server: ShardRedis;
  const denials: string[] = [];

  before(async () => {
    server = await ShardRedis.open();
  });

  after(() => server.close());

  /** Lets a script that declares `{a}own` call a command. Returns its reply or error code. */
  function call(line: string, caller: Partial<Call>, fields: CommandRequest = {}): Promise<string> {
    const method = createMethod(server, (user, reason) => denials.push(`${user}: ${reason}`));
    const argv = ['eval', 'return redis.pcall(unpack(ARGV))', '1', '{a}own', ...line.split(' ')];
    const commands = [{ words: argv.map((word) => Buffer.from(word)) }];
    const context = Object.assign(new Call(), caller);
    return new Promise((resolve) => {
      method(rpc.command.request.encode({ commands, ...fields }), context, (error, reply) => {
        const replies = reply && rpc.command.reply.decode(reply).replies;
        resolve(
          error?.code ??
            Buffer.concat(replies ?? [])
              .toString()
              .trim(),
        );
      });
    });
  }

  it("are the caller's own, which it cannot replace", async () => {
    for (const forwarded of [false, true]) {
      expect(await call('exists {a}own2', { access, forwarded })).to.equal(':0');
      expect(await call('exists {a}other', { access, forwarded })).to.match(/^-NOPERM/);
      const all = { read: [Buffer.alloc(0)], write: [Buffer.alloc(0)] };
      expect(await call('ping', { access, forwarded }, { grant: all })).to.equal('KV_FORBIDDEN');
      // The report of changes would reveal revisions to a user who may only write.
      const request = { wantChanges: true };
      expect(await call('ping', { access, forwarded }, request)).to.equal('KV_FORBIDDEN');
    }
  });

  it('do not let a user ask for a one-phase commit', async () => {
    const session = { id: Buffer.alloc(16), sequence: 1, prefersOnePhase: true };
    const request = { session, plainPort: { allowsAnyKeys: true } };
    expect(await call('ping', { access, forwarded: true }, request)).to.equal('KV_FORBIDDEN');
  });

  it('are those that a node forwards', async () => {
    expect(await call('exists {a}own2', { forwarded: true }, { grant })).to.equal(':0');
    expect(await call('del {a}other', { forwarded: true }, { grant })).to.match(/^-NOPERM/);
    expect(denials).to.deep.equal(["ann: write '{a}other'"]);
  });

  it('must come with a forwarded script, which otherwise has no effect', async () => {
    expect(await call('sadd {a}own 1', { forwarded: true })).to.equal('KV_INVALID');
    expect(await call('exists {a}own', { forwarded: true }, { grant })).to.equal(':0');
  });

  it('D107: do not matter for a database that the cluster does not have', async () => {
    expect(await call('ping', { forwarded: false }, { database: 16 })).to.equal('KV_INVALID');
  });

  it('cover everything for a client while access control is off', async () => {
    expect(await call('exists {a}other', { forwarded: false })).to.equal(':0');
  });
});

describe('the replies of the Command RPC', () => {
  let server: ShardRedis;

  before(async () => {
    server = await ShardRedis.open();
  });

  after(() => server.close());

  it('D425: may be discarded by a peer connection only if all commands read', async () => {
    const method = createMethod(server, () => undefined);
    const isReadOnly = (...names: string[]): Promise<boolean | undefined> =>
      new Promise((resolve) => {
        const commands = names.map((name) => ({ words: [Buffer.from(name), Buffer.from('key')] }));
        const call: Call = Object.assign(new Call(), { forwarded: true });
        method(rpc.command.request.encode({ commands }), call, () => resolve(call.isReadOnly));
      });
    expect(await isReadOnly('get', 'smembers')).to.equal(true);
    expect(await isReadOnly('get', 'getdel')).to.equal(false);
  });

  it("D261: are refused once they fill the node's memory, unless the command writes", async () => {
    const method = createMethod(server, () => undefined);
    const memory = new CallMemory(100_000, server.served.clock, () => undefined);
    // No reservation is released, as if the client never read its replies.
    const call = (line: string): Promise<string> =>
      new Promise((resolve) => {
        const commands = [{ words: line.split(' ').map((word) => Buffer.from(word)) }];
        const context = Object.assign(new Call(), {
          forwarded: false,
          reservation: memory.reserve(0),
        });
        method(rpc.command.request.encode({ commands }), context, (error) => {
          resolve(error?.code ?? 'answered');
        });
      });
    await call(`rpush list ${'v'.repeat(60_000)}`);
    const reads = await Promise.all([1, 2, 3].map(() => call('lrange list 0 -1')));
    expect(reads).to.have.members(['answered', 'answered', 'KV_OVERLOADED']);
    expect(await call('lpop list')).to.equal('answered');
  });
});
