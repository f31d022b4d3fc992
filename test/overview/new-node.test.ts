import { expect } from 'chai';
import {
  buildServerArgv,
  newNodeDefaults,
  type NewNodeOptions,
} from '../../src/overview/new-node.js';
import { createTopologyReply } from './fake-cluster.js';

function format(level: number, changes: Partial<NewNodeOptions>): string {
  const options = { ...newNodeDefaults, host: 'q9', hasTls: false, ...changes };
  return buildServerArgv({ ...createTopologyReply(3, 1), level }, options).join(' ');
}

describe('the command that starts a new node', () => {
  it('has only the options of older releases until the cluster is upgraded', () => {
    expect(format(4, {})).to.match(/ --join q1:7400,.* --client-address q9:7400 --peer-address /);
  });

  it('lists the addresses if the ports are not the default ones', () => {
    expect(format(5, { host: '::1', port: 8000 }))
      .to.contain(' --seeds ')
      .and.contain('--peer-address [::1]:8001');
  });

  it('keeps the Redis port closed if it is closed on the serving node', () => {
    expect(format(5, { isRedisOff: true })).to.match(
      / --advertise-host q9 --redis-address off --insecure$/,
    );
  });
});
