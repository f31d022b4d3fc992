import { expect } from 'chai';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { projectRoot } from '../../scripts/project-root.js';

const directory = join(projectRoot, 'dist/src/dashboard/assets');
const readAsset = (name: string): string => readFileSync(join(directory, name), 'utf8');

describe("the dashboard's bundle", () => {
  it('is smaller than 100 KB gzipped', () => {
    const sizes = readdirSync(directory).map((name) => gzipSync(readAsset(name)).length);
    expect(sizes.reduce((sum, size) => sum + size)).to.be.within(10_000, 100_000);
  });

  it('names no other server', () => {
    const text = ['index.html', 'app.js', 'app.css', 'icon.svg'].map(readAsset).join();
    // XML namespaces look like URLs, but are never fetched.
    expect(text.match(/https?:\/\/(?!www\.w3\.org\/)[\w.-]+/g)).to.equal(null);
  });

  it('comes with the licences of its libraries', () => {
    expect(readAsset('licenses.txt')).to.match(/^preact\n\n.*MIT[^]*\nuplot\n\n.*MIT/);
  });
});
