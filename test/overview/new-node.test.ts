import { expect } from 'chai';
import type { StatusReply } from '../../proto/messages.js';
import {
  buildServerArgv,
  newNodeDefaults,
  type NewNodeOptions,
} from '../../src/overview/new-node.js';
import { createStatus, createTopologyReply } from './fake-cluster.js';

function format(changes: Partial<NewNodeOptions>, peer: Partial<StatusReply> = {}): string {
  const options = { ...newNodeDefaults, host: 'q9', hasTls: false, ...changes };
  const topology = createTopologyReply(3, 1);
  return buildServerArgv(topology, options, [{ ...createStatus(topology, 1), ...peer }]).join(' ');
}

describe('the command that starts a new node', () => {
  it('lists the addresses if the ports are not the default ones', () => {
    expect(format({ host: '::1', port: 8000 }))
      .to.contain(' --seeds ')
      .and.contain('--peer-address [::1]:8001');
  });

  it('opens the plain Redis port as on the other nodes', () => {
    const peer = {
      redisPlainDatabase: '2',
      redisPlainOrder: 'slot',
      redisSentinelAddress: 'q1:26379',
    };
    expect(format({ port: 7410 }, { ...peer, redisPlainAddress: 'q1:6379' })).to.contain(
      '--redis-plain-address q9:6389 --redis-plain-database 2 --redis-plain-order slot --redis-sentinel-address q9:26389',
    );
    for (const redisPlainAddress of ['0.0.0.0:6379', '127.0.0.1:6379'])
      expect(format({}, { redisPlainAddress })).to.contain(
        `--redis-plain-address ${redisPlainAddress}`,
      );
  });

  it("repeats the other nodes' plain Redis port if their distance to the client port does not fit", () => {
    const peer = { clientAddress: 'q1:17400', redisPlainAddress: 'q1:6379' };
    expect(format({}, peer)).to.contain('--redis-plain-address q9:6379');
    expect(() => format({ host: 'q1', port: 8400 }, peer)).to.throw('the address q1:6379');
  });

  it('refuses every port that another node uses on that host, and Redis ports that cannot exist', () => {
    const peer = {
      httpAddress: '127.0.0.1:7402',
      redisAddress: 'q1:7379',
      redisPlainAddress: '0.0.0.0:6379',
    };
    for (const [port, taken] of [
      [7402, 7402],
      [7377, 7379],
      [7421, 7400],
      [6379, 6379],
      [8421, 7400],
    ] as const)
      expect(() => format({ host: 'q1', port }, peer)).to.throw(
        `node 1 already has the address q1:${taken}`,
      );
    expect(format({ host: 'q1', port: 7410 }, peer)).to.contain('q1:7410');
    expect(() => format({ port: 20 }, peer)).to.throw('a Redis port at -1');
  });

  it('keeps the Redis port closed if it is closed on the serving node', () => {
    expect(format({ isRedisOff: true })).to.match(
      / --advertise-host q9 --redis-address off --insecure$/,
    );
  });
});
