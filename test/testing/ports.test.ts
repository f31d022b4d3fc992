import { expect } from 'chai';
import { Agent, fetch } from 'undici';
import { messageOf } from '../../src/runtime/errors.js';
import { host, portMax, portMin } from '../../src/testing/ports.js';
import { chooseSize } from '../support/cases.js';

describe('the ports of local clusters', function () {
  this.timeout(300_000);
  // This agent fails every request that reaches it, so the test opens no connection.
  const dispatcher = new Agent().compose(() => () => {
    throw new Error('dispatched');
  });
  const isRefused = (port: number): Promise<boolean> =>
    fetch(`http://${host}:${port}`, { dispatcher }).then(
      () => false,
      ({ cause }: Error) => messageOf(cause) !== 'dispatched',
    );

  it('include none to which fetch refuses to connect', async () => {
    expect(await isRefused(10_080)).to.equal(true);
    const end = chooseSize({ small: portMin + 500, full: portMax });
    for (let port = portMin; port < end; port++)
      expect(await isRefused(port), `port ${port}`).to.equal(false);
  });
});
