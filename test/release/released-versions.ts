/** Lists the releases whose nodes the mixed-version tests run. */
import { rotate } from '../../scripts/rotation.js';

export const releasedVersions = {
  '0.1.0': { commit: '1475a8e', level: 3 },
  '0.2.0': { commit: '0ab2a7a', level: 4 },
  '0.3.0': { commit: 'c1248db1', level: 5 },
} as const;

/** The latest release is always tested, and the older ones take turns in CI. */
export const testedVersions = [...rotate('older releases', ['0.1.0', '0.2.0']), '0.3.0'] as const;
