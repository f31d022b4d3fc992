/**
 * Checks the image that `npm run test:system` has built from docs/deploy/Dockerfile and the packed project.
 *
 * @needsSystem The image runs under podman.
 */
import { expect } from 'chai';
import { imageName } from '../../scripts/system/cache.js';
import { podman } from '../../scripts/system/podman.js';
import { useImage } from './support/containers.js';

describe('the built image, under podman', function () {
  this.timeout(300_000);
  before(useImage);

  const runShell = (script: string, ...options: readonly string[]): Promise<string> =>
    podman('run', '--rm', '--network=none', '--entrypoint=sh', ...options, imageName, '-c', script);

  it('runs the packed version on Node.js 24, as user 10001', async () => {
    const lines = await runShell('quorate --version && node --version && id -u');
    const [version, node, user] = lines.split('\n');
    expect(version).to.contain(imageName.split(':')[1]);
    expect(node).to.match(/^v24\./);
    expect(user).to.equal('10001');
  });

  it('starts no node that would serve other machines without credentials', async () => {
    const script = 'quorate server --cluster-id c --seeds 127.0.0.1 2>&1; echo "exit code $?"';
    expect(await runShell(script)).to.match(/QUORATE_INSECURE=true[^]*exit code 2/);
  });

  it("keeps none of npm's settings or logs from the build", async () => {
    const script = 'find /root /run -type f -size +0 -path "*npm*"';
    expect(await runShell(script, '--user=0')).to.equal('');
  });
});
