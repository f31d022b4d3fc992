/**
 * Reads the version of Quorate from the nearest package.json, wherever this file was compiled to.
 */
import { readFileSync } from 'node:fs';
import { findUp } from './find-up.js';

const { version } = JSON.parse(readFileSync(findUp('package.json'), 'utf8')) as { version: string };

export const packageVersion = version;
