import { loadSync } from '@grpc/proto-loader';
import { basename, join } from 'node:path';
import { expect } from 'chai';
import { protoFiles, protoDirectory } from '../../proto/files.js';

describe('the flat copies of the .proto files, directly in proto/', () => {
  it('load without include directories, and define the same names as the originals', () => {
    const flat = loadSync(protoFiles.map((file) => join(protoDirectory, basename(file))));
    const nested = loadSync([...protoFiles], { includeDirs: [protoDirectory] });
    expect(Object.keys(flat)).to.include('quorate.v1.KV').and.have.members(Object.keys(nested));
  });
});
