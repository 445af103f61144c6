// Generates the module "pkgctl-api", which has a type for each schema of openapi.json. Only the type check reads it.

import { mkdir, readFile, writeFile } from "node:fs/promises";
import { compile } from "json-schema-to-typescript";

const { components } = JSON.parse(await readFile(new URL("../../../src/api/openapi.json", import.meta.url), "utf8"));
const properties = {};
for (const [name, schema] of Object.entries(components.schemas)) {
  schema.title = name;
  properties[name] = { $ref: `#/components/schemas/${name}` };
}
// Without additional properties, reading a field that the description lacks is an error.
const types = await compile({ type: "object", properties, components }, "Schemas", {
  additionalProperties: false,
  format: false,
});
const folder = new URL("generated/", import.meta.url);
await mkdir(folder, { recursive: true });
await writeFile(new URL("api.d.ts", folder), types);
