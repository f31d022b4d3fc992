/** Generates the table of features in the upgrade guide. The rest of that page is written by hand. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { featureTable } from '../../src/config/level.js';
import { projectRoot } from '../project-root.js';
import { renderTable } from './markdown.js';

export const upgradePage = 'docs/operate/upgrade.md';

interface FeatureRow {
  readonly summary: string;
  readonly isInternal?: boolean;
}

const notice =
  '<!-- Generated from src/config/level.ts by `npm run docs`. Do not edit this table. -->\n\n';

export function renderUpgradePage(): string {
  const [before, after] = readFileSync(join(projectRoot, upgradePage), 'utf8').split(notice);
  if (after === undefined) throw new Error(`${upgradePage} lacks the line ${notice.trim()}`);
  const allFeatures: readonly FeatureRow[] = Object.values(featureTable);
  const rows = allFeatures.filter(({ isInternal }) => !isInternal).map(({ summary }) => [summary]);
  const table = renderTable(['feature'], rows);
  return `${before}${notice}${table}\n${after.replace(/^(\|.*\n)*/, '')}`;
}
