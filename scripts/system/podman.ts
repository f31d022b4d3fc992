/** Configures podman for a sandbox, so that it uses none of the machine's images, networks or registries. */
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runCommand } from '../../jepsen/shell.js';
import { workDirectory } from './sandbox.js';

/** A container cannot get more open files than the process that starts it may have. */
export const openFilesMax = Number(execFileSync('sh', ['-c', 'ulimit -Hn'], { encoding: 'utf8' }));
export const processesMax = 4096;

/** podman writes to `store`, and also reads the images of `readOnlyStores`. */
export function configurePodman(store: string, readOnlyStores: readonly string[] = []): void {
  const files = {
    CONTAINERS_STORAGE_CONF: `
      [storage]
      driver = "overlay"
      graphroot = "${store}"
      runroot = "/run/containers"
      [storage.options]
      additionalimagestores = ${JSON.stringify(readOnlyStores)}`,
    CONTAINERS_CONF: `
      [containers]
      default_ulimits = ["nofile=${openFilesMax}:${openFilesMax}", "nproc=${processesMax}:${processesMax}"]
      http_proxy = false
      [engine]
      cgroup_manager = "cgroupfs"
      compat_api_enforce_docker_hub = false
      events_logger = "file"
      pull_policy = "never"
      runtime = "crun"
      [network]
      network_backend = "netavark"
      network_config_dir = "${join(workDirectory, 'networks')}"`,
    CONTAINERS_REGISTRIES_CONF: 'unqualified-search-registries = []',
  };
  for (const [variable, text] of Object.entries(files)) {
    const path = join(workDirectory, variable.toLowerCase());
    writeFileSync(path, `${text}\n`);
    process.env[variable] = path;
  }
}

/** Runs podman, and returns its standard output. */
export const podman = (...args: readonly string[]): Promise<string> =>
  runCommand('podman', args, { timeoutMs: 300_000 });
