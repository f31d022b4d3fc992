/** Runs commands as root on directories of other users. Each test is skipped unless it can change its user. */
import { deepEqual, equal, match } from 'node:assert/strict';
import { spawnSync, type SpawnSyncReturns } from 'node:child_process';
import fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { canChangeUser } from '../../support/users.js';

/** These users have no passwd entry, like those of systemd's DynamicUser. */
const [owner, colleague] = [61_234, 61_235];
const sharedGroup = 61_236;
const sourceUrl = new URL('../../../src/', import.meta.url).href;

/** Every script has these names. Its imports come first, because only root may be able to read them. */
const preamble = `
  import fs from 'node:fs';
  import { becomeOwner } from '${sourceUrl}config/directory-owner.js';
  import { explainDataError } from '${sourceUrl}config/node-directory-owner.js';
  import { readTlsFiles } from '${sourceUrl}client/tls.js';
  import { openRepository } from '${sourceUrl}cli/backup/repository-commands.js';
  import { loadProgressBars } from '${sourceUrl}cli/terminal.js';
  import { prepareWriting, writeMetricsAsOwner } from '${sourceUrl}cli/backup/location-owner.js';
  loadProgressBars();
  process.umask(0o077);
  const write = async (path, options) =>
    prepareWriting(await openRepository(path), options).store.write('data/new', Buffer.from('x'));
  const become = (uid, groups = []) => {
    process.setgroups(groups);
    process.setgid(uid);
    process.setuid(uid);
  };
`;

describe('commands that root runs in the directory of another user', () => {
  let base: string;

  beforeEach(function () {
    if (!canChangeUser()) this.skip();
    base = fs.mkdtempSync(join(tmpdir(), 'quorate-owners-'));
    fs.chmodSync(base, 0o755);
  });
  afterEach(() => {
    if (canChangeUser()) fs.rmSync(base, { recursive: true });
  });

  /** Creates a directory, or a file if the name has a dot. */
  function create(name: string, uid: number, mode: number, gid = uid): void {
    const path = join(base, name);
    if (name.includes('.')) fs.writeFileSync(path, name);
    else fs.mkdirSync(path);
    fs.chownSync(path, uid, gid);
    fs.chmodSync(path, mode);
  }

  function run(script: string): SpawnSyncReturns<string> {
    const args = ['--input-type=module', '--eval', preamble + script];
    return spawnSync(process.execPath, args, { cwd: base, encoding: 'utf8' });
  }

  const stat = (name: string): fs.Stats => fs.statSync(join(base, name));

  it("write as the owner below root's private directory, and keep root's certificates (D788)", () => {
    create('private', 0, 0o700);
    create('private/ca.crt', 0, 0o600);
    create('private/service', owner, 0o700);
    const { stdout, stderr } = run(`
      await write('private/service/new', { tls: 'private' });
      console.log(process.getuid(), process.getgroups().join(), readTlsFiles('private').ca);`);
    equal(stdout, `${owner} ${owner} private/ca.crt\n`, stderr);
    match(stderr, /a renewed certificate needs a restart/);
    equal(stat('private/service/new/data/new').uid, owner);
  });

  it("write as the owner of the data on a volume with fsGroup, and the metrics as their directory's owner", () => {
    create('volume', 0, 0o2770, sharedGroup);
    create('volume/lost+found', 0, 0o700);
    create('volume/backups', owner, 0o700);
    create('metrics', colleague, 0o700);
    const { status, stderr } = run(`
      await write('volume', { hasNextDirectory: true });
      await writeMetricsAsOwner('metrics/a.prom', { clusterId: 'a', taken: '2027', keys: 1, bytes: 1 });`);
    equal(status, 0, stderr);
    deepEqual([stat('volume/data/new').uid, stat('metrics/a.prom').uid], [owner, colleague]);
  });

  it('stay root on a volume where root has worked before (D789)', () => {
    create('volume', owner, 0o755);
    create('volume/backups', owner, 0o700);
    create('volume/backups/a.json', 0, 0o600);
    match(run(`await write('volume');`).stderr, /running as root.*a\.json.*chown -R/);
    equal(stat('volume/data/new').uid, 0);
  });

  it('refuse if the owner cannot read the installation', () => {
    create('node', owner, 0o700);
    create('worker.js', 0, 0o600);
    const { stderr } = run(`becomeOwner({ directory: 'node', programFiles: ['worker.js'] });`);
    match(stderr, /who cannot read worker\.js\. Nothing was changed/);
  });

  it("refuse to write beside the owner's data if Node.js cannot change its user", () => {
    const disable = `process.seteuid = () => { throw new Error('seteuid() disabled'); };`;
    create('volume', owner, 0o700);
    create('volume/backups', owner, 0o700);
    const { stderr } = run(`${disable} await write('volume');`);
    match(stderr, /\(seteuid\(\) disabled\)\. Nothing was changed: run the command as user 61234/);
    deepEqual(fs.readdirSync(join(base, 'volume')), ['backups']);
  });

  it("leave the files of a group's member usable by the group", () => {
    create('shared', owner, 0o2770, sharedGroup);
    const { stderr } = run(`become(${colleague}, [${sharedGroup}]); await write('shared');`);
    equal(stderr, '');
    const { uid, gid, mode } = stat('shared/data/new');
    deepEqual([uid, gid, mode & 0o777], [colleague, sharedGroup, 0o660]);
    equal(stat('shared/data').mode & 0o777, 0o770);
  });

  it('leave a directory that an operator has shared usable by the group, whoever wrote there', () => {
    for (const [name, writer] of Object.entries({ first: owner, second: colleague })) {
      create(name, owner, 0o2770, sharedGroup);
      create(`${name}/backups`, writer, 0o2770, sharedGroup);
      equal(run(`await write('${name}');`).stderr, '');
      const { uid, gid, mode } = stat(`${name}/data/new`);
      deepEqual([uid, gid, mode & 0o777], [writer, sharedGroup, 0o660]);
    }
  });

  it('are named as the cause when a node cannot read their file (D790)', () => {
    create('node', owner, 0o700);
    create('node/state', owner, 0o700);
    create('node/state/000001.log', 0, 0o640);
    const { stdout } = run(`
      become(${owner});
      console.log(explainDataError(new Error('IO error: Permission denied'), 'node').message);`);
    match(stdout, /state\/000001\.log: as root, run chown -R 61234 /);
  });
});
