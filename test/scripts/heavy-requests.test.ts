import { expect } from 'chai';
import { computeSizes, fixtures } from '../../scripts/bench/isolation/fixtures.js';
import { requestsByRpc } from '../../scripts/bench/isolation/grpc-requests.js';
import { isInReservedSlot, listReservedTags } from '../../scripts/bench/isolation/keys.js';
import { constantCommands, redisRequests } from '../../scripts/bench/isolation/redis-requests.js';
import { commands } from '../../src/resp/commands/command-table.js';
import { rpc } from '../../src/wire/rpc.js';

describe('the heavy requests of the neighbours benchmark', () => {
  it('include every Redis command, unless a reason says why its work is constant', () => {
    const heavy = new Set(redisRequests.flatMap((request) => request.commands));
    const constant = Object.values(constantCommands).flatMap((names) => names.split(' '));
    expect(
      [...heavy, ...constant].sort(),
      'see scripts/bench/isolation/redis-requests.ts',
    ).to.deep.equal([...commands.keys()].sort());
  });

  it('include every RPC, unless a reason says why it needs none', () => {
    expect(requestsByRpc).to.have.all.keys(Object.keys(rpc));
    for (const [name, entry] of Object.entries(requestsByRpc))
      expect(entry.length, name).to.be.above(0);
  });

  it('keep their data out of the slots of the bystanders that are apart', () => {
    const keys = [...fixtures.values()].flatMap((fixture) => fixture.listKeys(computeSizes(0.1)));
    const others = ['{redis.db1}', '{redis.db2}', '{g}', 'out', 'out2', 'none'];
    expect([...keys, ...others].filter(isInReservedSlot)).to.deep.equal([]);
    expect(listReservedTags().filter(isInReservedSlot)).to.have.length(16);
  });
});
