/** Names for the types of the broker's OpenAPI document. `npm run types` generates `schema.d.ts` from it. */

import type { components, paths } from "./schema";

type Schemas = components["schemas"];
type TopicPage = paths["/api/v1/topics"]["get"]["responses"][200]["content"]["application/json"];

export type Page<T> = Omit<TopicPage, "items"> & { items: T[] };

export type Acl = Schemas["Acl"];
export type BacklogRow = Schemas["Backlog"];
export type Balance = Schemas["Balance"];
export type Cluster = Schemas["Cluster"];
export type Connection = Schemas["Connection"];
export type Decision = Schemas["Decision"];
export type Dropped = Schemas["Dropped"];
export type Elections = Schemas["Elections"];
export type Found = Schemas["Found"];
export type GroupDetail = Schemas["GroupDetails"];
export type GroupRow = Schemas["Group"];
export type HealthReport = Schemas["Health"];
export type Letter = Schemas["Letter"];
export type LetterErrors = Schemas["LetterErrors"];
export type Letters = Schemas["LetterPage"];
export type AmqpBinding = Schemas["BindingDefinition"];
export type AmqpExchange = Schemas["ExchangeDefinition"];
export type AmqpHosts = Schemas["VirtualHostList"];
export type AmqpQueue = Schemas["QueueView"];
export type AmqpQueueActivity = Schemas["QueueActivity"];
export type AmqpQueues = Schemas["AmqpQueues"];
export type LiveActors = Schemas["LiveActorList"];
export type Service = Schemas["DeclaredService"];
export type ServiceInstances = Schemas["ServiceInstanceList"];
export type Services = Schemas["DeclaredServiceList"];
export type MqttFigures = Schemas["Mqtt"];
export type MqttMessage = Schemas["MqttMessage"];
export type MqttMessages = Schemas["MqttMessages"];
export type MqttNames = Schemas["MqttNames"];
export type MqttSession = Schemas["MqttSession"];
export type MqttSessionDetails = Schemas["MqttSessionDetails"];
export type MqttSessions = Schemas["MqttSessions"];
export type NodeRow = Schemas["Node"];
export type NotifyApp = Schemas["NotifyApp"];
export type NotifyChannel = Schemas["NotifyChannel"];
export type NotifyDelivery = Schemas["NotifyDelivery"];
export type NotifyField = Schemas["TemplateField"];
export type NotifyMessage = Schemas["NotifyMessage"];
export type NotifyPreview = Schemas["Rendering"];
export type NotifyTemplate = Schemas["NotifyTemplate"];
export type NotifyUser = Schemas["UserExport"];
export type NotifyUserRow = Schemas["NotifyUser"];
export type Partition = Schemas["Partition"];
export type Produced = Schemas["Receipts"];
export type Queues = Schemas["Queues"];
export type Quota = Schemas["Quota"];
export type Reset = Schemas["OffsetChanges"];
export type RouteStep = Schemas["RouteStep"];
export type Unsettled = Schemas["Unsettled"];
export type Session = Schemas["Session"];
export type Setting = Schemas["Setting"];
export type SettingChanges = Schemas["SettingChanges"];
export type Settled = Schemas["Settled"];
/** `parseRecords` adds the decoded key and value as JSON text. */
export type StoredRecord = Schemas["Record"] & { key_json?: string; value_json?: string };
export type TopicRow = Schemas["Topic"];
export type Trace = Schemas["Trace"];
export type TraceEvent = Schemas["TraceEvent"];
export type Trimmed = Schemas["Trimmed"];
export type User = Schemas["User"];
