/** Makes tests of the disk reserve independent of this machine's free space. */

const script = `
  import fs from 'node:fs/promises';
  import { syncBuiltinESMExports } from 'node:module';
  fs.statfs = async () => ({ bsize: 2 ** 30, blocks: 100, bfree: 100, bavail: 100 });
  syncBuiltinESMExports();`;

/** With this argument of Node.js, a node always measures an empty disk of 100 GiB. */
export const fixedDisk = `--import=data:text/javascript,${encodeURIComponent(script)}`;

/** The flags with which that disk counts as nearly full, because the reserve is larger. */
export const nearlyFull = { 'disk-reserve-mib': String(200 * 1024) };
