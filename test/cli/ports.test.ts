import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { claimPort, freePorts } from '../../src/testing/ports.js';

const ports = new URL('../../src/testing/ports.js', import.meta.url);

describe('the port allocator for local clusters', () => {
  it('returns distinct ports, and refuses to reserve any of them again', async () => {
    const given = await freePorts(10);
    expect(new Set(given)).to.have.length(10);
    for (const port of given) expect(await claimPort(port), String(port)).to.equal(false);
  });

  it('keeps a port reserved against other processes until the process that reserved it exits', async () => {
    const [port = 0] = await freePorts(1);
    const code = `
      const { claimPort, freePorts } = await import('${ports.href}');
      console.log(await claimPort(${port}), ...(await freePorts(1)));
      setInterval(() => undefined, 1000);`;
    const other = spawn(process.execPath, ['--input-type=module', '-e', code]);
    const ended = once(other, 'close');
    try {
      const [line] = (await once(other.stdout, 'data')) as [Buffer];
      const [wasGiven, its] = line.toString().trim().split(' ');
      expect(wasGiven).to.equal('false');
      expect(await claimPort(Number(its))).to.equal(false);
      other.kill('SIGKILL');
      await ended;
      expect(await claimPort(Number(its))).to.equal(true);
    } finally {
      other.kill('SIGKILL');
    }
  });
});
