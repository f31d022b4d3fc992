/** Exports a `require` for the packages of package.json, which the tests install elsewhere. */
const { createRequire } = require('node:module');

module.exports = createRequire(`${process.env.APPLICATION_MODULES}/`);
