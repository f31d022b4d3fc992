/** What the tests that run containers have in common. */
import { join } from 'node:path';
import { locateImage } from '../../../scripts/system/cache.js';
import { configurePodman } from '../../../scripts/system/podman.js';
import { requireSandbox, workDirectory } from '../../../scripts/system/sandbox.js';

/** Lets podman run the built image. Its containers and volumes are deleted with the sandbox. */
export function useImage(): void {
  requireSandbox();
  configurePodman(join(workDirectory, 'store'), [locateImage().store]);
}
