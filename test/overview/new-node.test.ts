import { expect } from 'chai';
import {
  buildServerArgv,
  newNodeDefaults,
  type NewNodeOptions,
} from '../../src/overview/new-node.js';
import { createTopologyReply } from './fake-cluster.js';

function format(changes: Partial<NewNodeOptions>): string {
  const options = { ...newNodeDefaults, host: 'q9', hasTls: false, ...changes };
  return buildServerArgv(createTopologyReply(3, 1), options).join(' ');
}

describe('the command that starts a new node', () => {
  it('lists the addresses if the ports are not the default ones', () => {
    expect(format({ host: '::1', port: 8000 }))
      .to.contain(' --seeds ')
      .and.contain('--peer-address [::1]:8001');
  });

  it('keeps the Redis port closed if it is closed on the serving node', () => {
    expect(format({ isRedisOff: true })).to.match(
      / --advertise-host q9 --redis-address off --insecure$/,
    );
  });
});
