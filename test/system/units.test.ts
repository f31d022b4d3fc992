/**
 * Installs the systemd units of docs/deploy/ with the commands in their comments, and operates them:
 * three nodes, a read replica, scheduled backups, and a standby of three nodes with its agent. All use
 * TLS, and know each other only by name.
 *
 * @needsSystem The units run on seven machines that systemd-nspawn boots.
 */
import { expect } from 'chai';
import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { toAddress } from '../../scripts/system/addresses.js';
import { requireSandbox, workDirectory } from '../../scripts/system/sandbox.js';
import { expectNoSecret } from '../processes/deploy/secrets.js';
import { parseDump } from '../processes/support/point-contents.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import {
  expectWorkingCluster,
  Ledger,
  waitForRestorePoint,
  waitUntil,
  waitUntilApplied,
  waitUntilHealthy,
  type RunQuorate,
} from './support/checks.js';
import { Machine } from './support/machine.js';
import { Network } from './support/network.js';

const primaryNames = ['q0', 'q1', 'q2'];
const standbyNames = ['dr0', 'dr1', 'dr2'];
const readerName = 'reader';
const readerZone = 'remote';
const certificates = join(workDirectory, 'certificates');
const adminCertificate = join(certificates, 'admin');
/** This directory stands for a file server. The backup service writes it, and the agent reads it. */
const backupDisk = join(workDirectory, 'backup-disk');
const location = '/backup/prod';

const primaryClient = { endpoints: primaryNames, tls: adminCertificate };
const standbyClient = { endpoints: standbyNames, tls: adminCertificate };
const readerClient = { endpoints: [readerName], zone: readerZone, tls: adminCertificate };

function createCommand(endpoints?: readonly string[]): RunQuorate {
  const variables = endpoints === undefined ? {} : { QUORATE_TLS: adminCertificate };
  const command = new QuorateCommand(endpoints, variables);
  return async (line) => (await command.expect(line, 0, /^/)).out;
}

/** These variables replace those of an environment file. An undefined value deletes its line. */
type Edits = Readonly<Record<string, string | undefined>>;

function editVariables(path: string, edits: Edits): void {
  const kept = readFileSync(path, 'utf8')
    .split('\n')
    .filter((line) => !Object.keys(edits).some((name) => line.startsWith(`${name}=`)));
  const added = Object.entries(edits).flatMap(([name, value]) =>
    value === undefined ? [] : `${name}=${value}\n`,
  );
  writeFileSync(path, `${kept.join('\n')}${added.join('')}`);
}

/** Runs the commands of the unit's opening comment, in a directory with the package's files and a certificate. */
async function installUnit(
  machine: Machine,
  unit: string,
  certificate: string,
  edits: Edits = {},
): Promise<void> {
  const directory = `/root/${unit}`;
  const files = join(machine.root, directory);
  const packaged = join(machine.root, 'opt/quorate/node_modules/quorate/docs/deploy');
  cpSync(packaged, files, { recursive: true });
  const text = readFileSync(join(files, `${unit}.service`), 'utf8');
  const certificateName = /^# {3}cp -r (\S+)/m.exec(text)?.[1] ?? '';
  cpSync(join(certificates, certificate), join(files, certificateName), { recursive: true });
  for (const [, command = '', remark] of text.matchAll(/^# {3}(\S.*?)(?: {2,}\((.*)\))?$/gm)) {
    // The machine reaches no registry, so its disk already has the package.
    if (command.startsWith('npm install')) continue;
    await machine.run(`cd ${directory}; ${command}`);
    if (remark === 'then edit it')
      editVariables(join(machine.root, `etc/quorate/${unit}.env`), edits);
  }
}

describe('the systemd units, on machines of their own', function () {
  this.timeout(1_200_000);
  const ledger = new Ledger();
  const primary = createCommand(primaryNames);
  const standby = createCommand(standbyNames);
  const machines: Machine[] = [];
  let network: Network;

  function findMachine(name: string): Machine {
    const machine = machines.find((each) => each.name === name);
    if (machine === undefined) throw new Error(`there is no machine ${name}`);
    return machine;
  }
  const backupHost = (): Machine => findMachine('q0');
  const agentHost = (): Machine => findMachine('dr0');

  /** With each `shift`, every machine gets the address that another one had. */
  async function bootAll(shift: number): Promise<void> {
    for (const [index, machine] of machines.entries())
      await machine.boot(network, toAddress(10 + ((index + shift) % machines.length)));
  }

  /** The probe passes when the node's /readyz does. */
  const waitUntilReady = (machine: Machine): Promise<void> =>
    waitUntil(`${machine.name} is ready`, () =>
      machine.run('QUORATE_TLS=/etc/quorate/tls quorate probe'),
    );

  /** The service's own user runs this command, which therefore shows what that user can read. */
  const runAsBackupUser = (line: string): Promise<string> =>
    backupHost().run(`runuser -u quorate-backup -- quorate ${line}`);

  async function listBackups(): Promise<readonly string[]> {
    const listing = await runAsBackupUser(`backup list ${location} -o json`);
    return (JSON.parse(listing) as { backup: string }[]).map(({ backup }) => backup);
  }

  async function expectWorkingBackups(): Promise<void> {
    const known = await listBackups();
    let newest = '';
    // The first new backup may have begun before the last write.
    await waitUntil('the service takes two backups', async () => {
      const added = (await listBackups()).filter((name) => !known.includes(name)).sort();
      expect(added).to.have.length.of.at.least(2);
      newest = added.at(-1) ?? '';
    });
    await runAsBackupUser(`backup verify ${location} ${newest}`);
    const contents = parseDump(await runAsBackupUser(`backup cat ${location} ${newest}`));
    await ledger.expectIn((keys) => Promise.resolve(keys.map((key) => contents.get(key))));
  }

  async function expectWorkingReader(): Promise<void> {
    await waitUntilReady(findMachine(readerName));
    await ledger.expectInCluster(readerClient);
  }

  async function expectWorkingServices(): Promise<void> {
    await expectWorkingCluster(primary, primaryClient, ledger);
    await expectWorkingReader();
    await Promise.all([
      expectWorkingBackups(),
      waitForRestorePoint(primary).then((point) => waitUntilApplied(standby, point)),
    ]);
  }

  before('boot the machines', async () => {
    requireSandbox();
    network = await Network.create();
    mkdirSync(backupDisk);
    const disks: Edits = {
      q0: `--bind=${backupDisk}:/backup`,
      dr0: `--bind-ro=${backupDisk}:/backup`,
    };
    for (const name of [...primaryNames, readerName, ...standbyNames])
      machines.push(await Machine.create(name, ...[disks[name] ?? []].flat()));
    await bootAll(0);
  });

  afterEach('show the journals after a failure', async function () {
    if (this.currentTest?.state !== 'failed') return;
    for (const machine of machines)
      console.log(await machine.run('journalctl --unit="quorate*" --lines=20').catch(String));
  });

  it('start a cluster, a read replica, backups and a standby, as their comments say', async () => {
    const local = createCommand();
    const authority = join(certificates, 'authority');
    await local(`cert ca ${authority}`);
    for (const { name } of machines)
      await local(`cert node ${join(certificates, name)} --host ${name} --ca ${authority}`);
    for (const user of ['admin', 'backup'])
      await local(`cert user ${user} ${join(certificates, user)} --ca ${authority}`);

    for (const name of primaryNames) await installUnit(findMachine(name), 'quorate', name);
    await waitUntilHealthy(primary);
    await ledger.writeMore(primaryClient);
    await installUnit(findMachine(readerName), 'quorate', readerName, {
      QUORATE_ROLE: 'reader',
      QUORATE_ZONE: readerZone,
    });

    await primary('auth role set backup --backup');
    await primary('auth user add backup --role backup');
    await installUnit(backupHost(), 'quorate-backup', 'backup', {
      BACKUP_OPTIONS: '--every 15s --keep 1000 --point-every 2s',
    });
    await waitForRestorePoint(primary);

    for (const name of standbyNames)
      await installUnit(findMachine(name), 'quorate', name, {
        QUORATE_CLUSTER_ID: 'dr',
        QUORATE_SEEDS: standbyNames.join(),
        QUORATE_BOOTSTRAP: undefined,
      });
    await installUnit(agentHost(), 'quorate-standby', 'admin', {
      QUORATE_ENDPOINTS: standbyNames.join(),
    });
    await expectWorkingServices();
  });

  it('fail no request and lose no write in a rolling restart', async () => {
    await ledger.underLoad(primaryClient, async (load) => {
      for (const machine of machines) {
        await machine.run('systemctl restart quorate');
        await waitUntilReady(machine);
        await load.waitForSteps();
      }
      await backupHost().run('systemctl restart quorate-backup');
      await agentHost().run('systemctl restart quorate-standby');
    });
    await expectWorkingServices();
  });

  it("work after all machines have restarted with each other's addresses", async () => {
    await Promise.all(machines.map((machine) => machine.shutDown()));
    await bootAll(2);
    await expectWorkingServices();
  });

  it('stop gracefully at SIGHUP, and are restarted by systemd', async () => {
    async function hangUp(machine: Machine, unit: string): Promise<string> {
      const restarts = Number(await machine.readProperty(unit, 'NRestarts'));
      const invocation = await machine.readProperty(unit, 'InvocationID');
      await machine.run(`systemctl kill --kill-whom=main --signal=HUP ${unit}`);
      await waitUntil(`systemd restarts ${unit}`, async () => {
        expect(Number(await machine.readProperty(unit, 'NRestarts'))).to.equal(restarts + 1);
      });
      return machine.run(`journalctl --output=cat _SYSTEMD_INVOCATION_ID=${invocation}`);
    }
    await ledger.underLoad(primaryClient, async () => {
      const node = findMachine('q1');
      const [log] = await Promise.all([
        hangUp(node, 'quorate'),
        hangUp(backupHost(), 'quorate-backup'),
        hangUp(agentHost(), 'quorate-standby'),
      ]);
      expect(log, "the node's log").to.match(/handing leadership over[^]*"msg":"stopped"/);
      await waitUntilReady(node);
    });
    await expectWorkingServices();
  });

  it('work after root has taken a backup and listed a stopped node, with umask 077', async () => {
    const options = `--endpoints ${primaryNames.join()} --tls /etc/quorate/backup-tls`;
    await backupHost().run(`umask 077; quorate backup create ${location} ${options}`);
    expect(await backupHost().run(`find ${location} -user root -ignore_readdir_race`)).to.equal('');

    const node = findMachine('q2');
    await node.run('systemctl stop quorate');
    const listing = await node.run(
      'umask 077; quorate recover list --data-directory /var/lib/quorate -o json',
    );
    expect(listing).to.contain('"prod"');
    expect(await node.run('find /var/lib/quorate/ -user root')).to.equal('');
    await node.run('systemctl start quorate');
    await waitUntilReady(node);
    await expectWorkingServices();
  });

  it('promote the standby with every write, after which its agent stays stopped', async () => {
    const options = `--endpoints ${standbyNames.join()} --tls /etc/quorate/standby-tls`;
    await agentHost().run(
      `quorate standby promote ${location} ${options} --planned --primary ${primaryNames.join()}`,
    );
    await expectWorkingCluster(standby, standbyClient, ledger);
    await waitUntil('the agent has exited', async () => {
      expect(await agentHost().readProperty('quorate-standby', 'SubState')).to.equal('dead');
    });
  });

  it('write no secret to the journal', async () => {
    for (const machine of machines)
      expectNoSecret(machine.name, await machine.run('journalctl --unit="quorate*"'));
  });
});
