/** The routes and answers of the schema registry. It has Confluent's REST API, which the OpenAPI document leaves out. */

import { path } from "./client";

export interface Use {
  subject: string;
  version: number;
}

export interface SchemaVersion extends Use {
  id: number;
  guid: string;
  schemaType: string;
  schema: string;
  references?: (Use & { name: string })[];
  ts?: number;
  deleted?: boolean;
}

/** A browser drops the segments `.` and `..` from a path, so they get the default context's prefix and reach the right route. */
export const subjectRoute = (kind: "subjects" | "config" | "mode", subject: string) =>
  path`registry/${kind}/${/^\.\.?$/.test(subject) ? `:.:${subject}` : subject}`;
