import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { findProbeTargets } from '../../src/cli/probe-command.js';
import { formatAddress } from '../../src/config/address.js';

describe('quorate probe', () => {
  for (const [environment, expected] of [
    [{ QUORATE_LISTEN_HOST: '10.0.0.1', QUORATE_HTTP_ADDRESS: ' ' }, '127.0.0.1:7402'],
    [{ QUORATE_ADVERTISE_HOST: 'fd00::1' }, '[fd00::1]:7402'],
    [{ QUORATE_ADVERTISE_HOST: 'q0', QUORATE_LISTEN_HOST: '::' }, '127.0.0.1:7402'],
    [{ QUORATE_ADVERTISE_HOST: 'q0', QUORATE_LISTEN_HOST: '10.0.0.1' }, '10.0.0.1:7402'],
    [{ QUORATE_HTTP_ADDRESS: '0.0.0.0:80', QUORATE_INSTANCES: '2' }, '127.0.0.1:80,127.0.0.1:84'],
  ] as const)
    it(`asks ${expected} if the server has ${Object.values(environment).join(' and ')}`, async () => {
      const { addresses } = await findProbeTargets({}, environment);
      expect(addresses.map(formatAddress).join()).to.equal(expected);
    });

  it('reads the TOML file, which the environment and its flag override', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-probe-'));
    try {
      const environment = { QUORATE_CONFIG: join(directory, 'q.toml'), QUORATE_HTTP_ADDRESS: 'b' };
      writeFileSync(environment.QUORATE_CONFIG, 'httpAddress = "a"\ntls = "t"\ninstances = 2\n');
      expect(await findProbeTargets({}, environment)).to.deep.equal({
        addresses: [7402, 7406].map((port) => ({ host: 'b', port })),
        hasTls: true,
      });
      const { addresses } = await findProbeTargets({ httpAddress: 'c:1' }, environment);
      expect(addresses).to.deep.equal([{ host: 'c', port: 1 }]);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
