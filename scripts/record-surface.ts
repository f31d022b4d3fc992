/**
 * Records a release's public interface: `node dist/scripts/record-surface.js CHECKOUT NAME`, where
 * CHECKOUT is a built checkout of the release. Writes test/data/releases/NAME.surface.txt, which
 * test/release/ compares with the current build.
 */
import { writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { recordsFolder } from '../test/release/recorded-directory.js';
import { surfaceParts } from '../test/release/surface.js';
import { projectRoot } from './project-root.js';

const [checkout, name] = process.argv.slice(2);
if (checkout === undefined || name === undefined)
  throw new Error('usage: node dist/scripts/record-surface.js CHECKOUT NAME');
const collectedApiLines: string[] = [];
for (const linesOf of Object.values(surfaceParts))
  collectedApiLines.push(...(await linesOf(resolve(checkout))));
const sortedApiLines = [...new Set(collectedApiLines)].sort();
const outputPath = join(projectRoot, recordsFolder, `${name}.surface.txt`);
writeFileSync(outputPath, `${sortedApiLines.join('\n')}\n`);
console.log(`wrote ${sortedApiLines.length} lines to ${outputPath}`);
