import { loadSync } from '@grpc/proto-loader';
import { readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { expect } from 'chai';
import { protoFiles, protoDirectory } from '../../proto/files.js';
import { generateFlatProtos } from '../../scripts/flat-protos.js';

describe('the flat copies of the .proto files, directly in proto/', () => {
  it('match the originals in proto/quorate/v1/', () => {
    for (const [path, text] of generateFlatProtos()) {
      const remedy = 'edit proto/quorate/v1/, then run node dist/scripts/flat-protos.js';
      expect(readFileSync(path, 'utf8'), `${path}: ${remedy}`).to.equal(text);
    }
  });

  it('load without include directories, and define the same names as the originals', () => {
    const flat = loadSync(protoFiles.map((file) => join(protoDirectory, basename(file))));
    const nested = loadSync([...protoFiles], { includeDirs: [protoDirectory] });
    expect(Object.keys(flat)).to.include('quorate.v1.KV').and.have.members(Object.keys(nested));
  });
});
