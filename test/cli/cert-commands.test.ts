import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCa, createNodeCertificate } from '../../src/auth/issue.js';
import { argv, QuorateCommand } from '../processes/support/quorate-command.js';

describe('quorate cert', function () {
  this.timeout(60_000);
  const command = new QuorateCommand();
  let directory: string;
  let ca: string;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-cert-'));
    ca = join(directory, 'ca');
    await command.expect(
      argv`cert ca ${ca}`,
      0,
      /valid until .*\nnext: quorate cert node .* --ca /s,
    );
  });

  after(() => {
    rmSync(directory, { recursive: true });
  });

  it('creates certificates and prints the next steps', async () => {
    const node = join(directory, 'node-1');
    await command.expect(
      argv`cert node ${node} --ca ${ca}`,
      0,
      /node\.quorate, .* --tls .*node-1'?\n/s,
    );
    await command.expect(argv`cert user ann ${directory}/ann --ca ${ca}`, 0, /ann\.user\.quorate/);
    await command.expect(
      argv`cert show ${node}`,
      0,
      /node\.quorate +Quorate CA \w+ +\d{4}-.* 365 d/,
    );
    expect(await command.json(argv`cert show ${directory}/ann`)).to.include({
      identity: 'ann.user.quorate',
    });
  });

  it('rejects invalid input, naming the limit and the remedy', async () => {
    const at = argv`${directory}/none --ca ${ca}`;
    await command.expect(argv`cert user Ann ${at}`, 2, /letters \(a to z\).*got 'Ann'/);
    await command.expect(argv`cert node ${at} --host a..b`, 2, /--host must be .*got 'a\.\.b'/);
    await command.expect(argv`cert node ${at} --days 0`, 2, /--days must be .* from 1 to/);
    await command.expect(argv`cert ca ${ca}`, 1, /ca\.crt exists: .*--force/);
    await command.expect(argv`cert node ${at}-here`, 1, /ca\.crt is missing: .*--ca/);
    await command.expect(argv`cert show ${directory}`, 1, /neither tls\.crt nor ca\.crt/);
  });

  it('reports an expired certificate', async () => {
    const fromMs = Date.now() - 10 * 86_400_000;
    const old = join(directory, 'old');
    await createCa({ directory: `${old}-ca`, fromMs });
    await createNodeCertificate({ directory: old, ca: `${old}-ca`, fromMs, days: 5 });
    await command.expect(argv`cert show ${old}`, 3, /expired on .*--force/);
  });
});
