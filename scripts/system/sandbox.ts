/**
 * Runs a command in namespaces and cgroups of its own, so that podman and systemd change no network,
 * mount or service of the machine. The kernel ends all that the command has started together with
 * the sandbox's first process. Unlike the sandbox of jepsen/, this one needs root, and has no fallback.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  existsSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { pollUntil, runCommand, tieToParentProcess } from '../../jepsen/shell.js';

/** Inside a sandbox, this directory keeps roots and images from one run to the next. */
export const cacheDirectory = '/run/quorate/cache';
/** Inside a sandbox, this directory is empty at the start, lies on a disk, and is deleted at the end. */
export const workDirectory = '/run/quorate/work';

/** No packet leaves a private network. Only a build gets the machine's, to download packages. */
export type SandboxNetwork = 'private' | 'machine';

/** The process outside a sandbox passes these facts to those inside. */
export interface SandboxPlan {
  readonly network: SandboxNetwork;
  /** The machine's directory that appears as `cacheDirectory`. */
  readonly cache: string;
  /** The machine's directory that appears as `workDirectory`. */
  readonly work: string;
  /** The namespaces that the sandbox must have left, by their names in /proc/self/ns. */
  readonly outerNamespaces: Readonly<Record<string, string>>;
}

const planVariable = 'QUORATE_SYSTEM_SANDBOX';
const emptyingMsMax = 60_000;

const readNamespace = (name: string): string => readlinkSync(`/proc/self/ns/${name}`);

/** Throws unless this process runs in a sandbox with that network. Call it before you change anything. */
export function requireSandbox(network: SandboxNetwork = 'private'): SandboxPlan {
  const plan = JSON.parse(process.env[planVariable] ?? 'null') as SandboxPlan | null;
  if (
    plan?.network !== network ||
    Object.entries(plan.outerNamespaces).some(([name, outer]) => readNamespace(name) === outer)
  )
    throw new Error(
      'this runs only in namespaces and cgroups of its own: use `npm run test:system -- NAME`',
    );
  return plan;
}

export interface CgroupMount {
  readonly target: string;
  readonly fstype: string;
  readonly 'fs-options': string;
}

export async function listCgroupMounts(): Promise<readonly CgroupMount[]> {
  const args = ['--json', '--list', '-t', 'cgroup,cgroup2', '-o', 'TARGET,FSTYPE,FS-OPTIONS'];
  const listing = await runCommand('findmnt', args);
  return (JSON.parse(listing) as { filesystems: CgroupMount[] }).filesystems;
}

/** Returns the directory of this process's cgroup in each hierarchy that is mounted. */
async function listOwnCgroups(): Promise<readonly string[]> {
  const mounts = await listCgroupMounts();
  const lines = readFileSync('/proc/self/cgroup', 'utf8').matchAll(/^\d+:([^:,]*)[^:]*:(.*)$/gm);
  return [...lines].flatMap(([, controller = '', path = '']) => {
    const mount = mounts.find((each) =>
      controller === ''
        ? each.fstype === 'cgroup2'
        : each['fs-options'].split(',').includes(controller),
    );
    return mount === undefined ? [] : join(mount.target, path);
  });
}

function createCgroup(path: string): void {
  mkdirSync(path);
  // A new cpuset of version 1 accepts no process until it has processors and memory.
  if (existsSync(join(path, 'cpuset.mem_exclusive')))
    for (const file of ['cpuset.cpus', 'cpuset.mems'])
      writeFileSync(join(path, file), readFileSync(join(path, '..', file)));
  // A cgroup gets the CPU share of one process, and a sandbox holds about four busy ones.
  if (existsSync(join(path, 'cpu.shares'))) writeFileSync(join(path, 'cpu.shares'), '4096');
}

/** Removes the cgroups and all below them, once the kernel has ended their processes. */
async function removeCgroups(paths: readonly string[]): Promise<void> {
  const remove = (codes: readonly number[]): Promise<string> =>
    runCommand('find', [...paths, '-depth', '-type', 'd', '-delete'], { codes });
  const isRemoved = await pollUntil(emptyingMsMax, async () => {
    if (paths.some((path) => existsSync(path))) await remove([0, 1]);
    return !paths.some((path) => existsSync(path));
  });
  // The last attempt reports why the removal fails.
  if (!isRemoved) await remove([0]);
}

/** Runs the command in a new sandbox, and returns its exit code. SIGINT, SIGTERM and SIGHUP kill it. */
export async function runInSandbox(
  command: readonly string[],
  network: SandboxNetwork,
  variables: NodeJS.ProcessEnv = {},
): Promise<number> {
  const cache = join(tmpdir(), 'quorate-system-cache');
  mkdirSync(cache, { recursive: true, mode: 0o700 });
  // Root runs the programs in the cache, and any user could have created a directory of that name.
  if (lstatSync(cache).uid !== 0) throw new Error(`${cache} does not belong to root: remove it`);
  const work = mkdtempSync(join(tmpdir(), 'quorate-system-'));
  const namespaces = [
    'cgroup',
    'mnt',
    'ipc',
    'uts',
    'pid',
    ...(network === 'private' ? ['net'] : []),
  ];
  const outerNamespaces = Object.fromEntries(namespaces.map((name) => [name, readNamespace(name)]));
  const plan: SandboxPlan = { network, cache, work, outerNamespaces };
  const cgroups = (await listOwnCgroups()).map((parent) => join(parent, basename(work)));
  const joinCgroups =
    'until [ "$1" = -- ]; do echo $$ > "$1/cgroup.procs" || exit; shift; done; shift; exec "$@"';
  const inCgroups = ['sh', '-c', joinCgroups, 'sh', ...cgroups, '--'];
  const flags = namespaces.map((name) => (name === 'mnt' ? '--mount' : `--${name}`));
  const inNamespaces = ['unshare', '--fork', '--kill-child', '--mount-proc', ...flags];
  const setUp = [process.execPath, join(import.meta.dirname, 'set-up-sandbox.js'), network];
  // The shell stays as process 1, because Node.js would not reap orphans.
  const afterSetUp = ['sh', '-c', '"$1" "$2" "$3" && shift 3 && "$@"; exit $?', 'sh', ...setUp];
  const [program = '', ...args] = tieToParentProcess([
    ...inCgroups,
    ...inNamespaces,
    ...afterSetUp,
    ...command,
  ]);
  try {
    for (const path of cgroups) createCgroup(path);
    const child = spawn(program, args, {
      stdio: ['ignore', 'inherit', 'inherit'],
      env: {
        ...process.env,
        ...variables,
        [planVariable]: JSON.stringify(plan),
        TMPDIR: join(workDirectory, 'tmp'),
      },
    });
    for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'])
      process.once(signal, () => child.kill('SIGKILL'));
    const [code] = (await once(child, 'exit')) as [number | null];
    return code ?? 1;
  } finally {
    await removeCgroups(cgroups);
    rmSync(work, { recursive: true });
  }
}
