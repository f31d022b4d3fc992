/**
 * Names the Debian root and the image in the cache. Each directory is named after a digest of its
 * inputs, and gets that name only once it is complete. Tests must not change either.
 */
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../project-root.js';
import { cacheDirectory } from './sandbox.js';

const digest = (...inputs: readonly (string | Buffer)[]): string =>
  inputs
    .reduce((hash, input) => hash.update(input), createHash('sha256'))
    .digest('hex')
    .slice(0, 16);

/** The Dockerfile's base image has this release of Debian. */
export const debianRelease = 'trixie';
/** The root also boots as a machine, so it has systemd, and `useradd` from passwd. */
export const debianPackages = 'systemd,dbus,libstdc++6,procps,passwd';
/** `.ci/install release` puts the Dockerfile's version of Node.js here. */
export const nodePrefix = join(process.env['CI_PROGRAMS'] ?? '', 'servers/node-24');

/** This Debian with systemd and Node.js stands in for the Dockerfile's base image, and for a machine. */
export const baseRoot = join(
  cacheDirectory,
  `root-${digest(debianRelease, debianPackages, 'node-24')}`,
);

const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as {
  version: string;
};
export const imageRepository = 'localhost/quorate';
export const imageName = `${imageRepository}:${version}`;

/** `run.ts` passes the path of the packed project to its sandboxes in this variable. */
export const packageVariable = 'QUORATE_SYSTEM_PACKAGE';

export interface BuiltImage {
  readonly tarball: string;
  readonly directory: string;
  /** The store in which podman finds `imageName`. */
  readonly store: string;
  /** This directory holds only the image's `opt/quorate`. As an overlay on `baseRoot`, it installs the package. */
  readonly installation: string;
}

/** Returns the paths of the image that belongs to the packed project. */
export function locateImage(): BuiltImage {
  const tarball = process.env[packageVariable];
  if (tarball === undefined) throw new Error(`${packageVariable} does not name the package`);
  const directory = join(cacheDirectory, `image-${digest(baseRoot, readFileSync(tarball))}`);
  return {
    tarball,
    directory,
    store: join(directory, 'store'),
    installation: join(directory, 'installation'),
  };
}
