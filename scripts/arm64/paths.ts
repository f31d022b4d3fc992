/** The locations of the files that `npm run test:arm64` creates. */
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';

export const workDirectory = join(projectRoot, '.build/arm64');
/** Debian's arm64 packages are unpacked here. */
export const sysroot = join(workDirectory, 'sysroot');
/** This script runs the arm64 Node.js in the emulator. It lies beside it, so that the headers are found. */
export const emulatedNode = join(sysroot, 'usr/bin/emulated-node');
/** This copy of the built project has the arm64 binding. */
export const installation = join(workDirectory, 'quorate');
