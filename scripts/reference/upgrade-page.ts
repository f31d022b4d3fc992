/** Generates the table of features in the upgrade guide. The rest of that page is written by hand. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { featureTable, type Feature, type supportedClusterLevel } from '../../src/config/level.js';
import { projectRoot } from '../project-root.js';
import { renderTable } from './markdown.js';

export const upgradePage = 'docs/operate/upgrade.md';

type Level = (typeof featureTable)[Feature]['level'] | typeof supportedClusterLevel;

interface FeatureRow {
  readonly level: Level;
  readonly summary: string;
  readonly isInternal?: boolean;
}

const firstVersions: Record<Level, string> = {
  4: '0.2.0',
  5: '0.3.0',
  6: '0.4.0',
  7: '0.5.0',
  8: '0.6.0',
  9: '0.7.0',
};

const notice =
  '<!-- Generated from src/config/level.ts by `npm run docs`. Do not edit this table. -->\n\n';

export function renderUpgradePage(): string {
  const [before, after] = readFileSync(join(projectRoot, upgradePage), 'utf8').split(notice);
  if (after === undefined) throw new Error(`${upgradePage} lacks the line ${notice.trim()}`);
  const allFeatures: readonly FeatureRow[] = Object.values(featureTable);
  const rows = allFeatures
    .filter(({ isInternal = false }) => !isInternal)
    .map(({ level, summary }) => [String(level), firstVersions[level], summary]);
  const table = renderTable(['level', 'first version', 'feature'], rows);
  return `${before}${notice}${table}\n${after.replace(/^(\|.*\n)*/, '')}`;
}
