/** This program runs first in each sandbox, and gives it its own mounts. */
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname } from 'node:path';
import { runCommand } from '../../jepsen/shell.js';
import { nameServerAddress } from './addresses.js';
import { cacheDirectory, listCgroupMounts, requireSandbox, workDirectory } from './sandbox.js';

const { network, cache, work } = requireSandbox(
  process.argv[2] === 'machine' ? 'machine' : 'private',
);

async function mount(target: string, ...args: readonly string[]): Promise<void> {
  if (!existsSync(target)) mkdirSync(target, { recursive: true });
  await runCommand('mount', ['--no-mtab', ...args, target]);
}

// New mounts of the same hierarchies show only the sandbox's cgroups.
const cgroupMounts = await listCgroupMounts();
await runCommand('umount', ['--no-mtab', '--recursive', '/sys/fs/cgroup']);
// A new sysfs shows the sandbox's network devices.
if (network === 'private') await mount('/sys', '-t', 'sysfs', 'sysfs');
await mount('/sys/fs/cgroup', '-t', 'tmpfs', 'tmpfs');
for (const { target, fstype, 'fs-options': options } of cgroupMounts)
  await mount(target, '-t', fstype, '-o', options, fstype);

// The resolver's file may be a link into /run, which the next mount hides.
const resolverFile = realpathSync('/etc/resolv.conf');
const resolverSettings =
  network === 'private' ? `nameserver ${nameServerAddress}\n` : readFileSync(resolverFile);
// These directories hold the state of podman, systemd and network namespaces.
for (const target of ['/run', '/dev/shm', '/var/cache', '/var/lib/containers'])
  if (existsSync(target)) await mount(target, '-t', 'tmpfs', '-o', 'mode=0755', 'tmpfs');
if (resolverFile.startsWith('/run/')) {
  mkdirSync(dirname(resolverFile), { recursive: true });
  writeFileSync(resolverFile, resolverSettings);
} else {
  writeFileSync('/run/resolv.conf', resolverSettings);
  await mount(resolverFile, '--bind', '/run/resolv.conf');
}

await mount(cacheDirectory, '--bind', cache);
await mount(workDirectory, '--bind', work);
mkdirSync(tmpdir());
chmodSync(tmpdir(), 0o1777);
// podman and `ip netns` need mounts that propagate. They reach no namespace outside the sandbox.
await mount('/', '--make-rshared');

if (network === 'private') {
  await runCommand('ip', ['link', 'set', 'lo', 'up']);
  await runCommand('ip', ['address', 'add', `${nameServerAddress}/32`, 'dev', 'lo']);
}
