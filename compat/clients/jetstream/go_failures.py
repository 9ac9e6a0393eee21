"""The tests of nats.go that are expected to fail on Walser, each with its reason.

An entry names a test, or a subtest as Go prints it. Prefer the subtest: its siblings then still have to pass.
"""

ACCOUNTS = "It configures accounts, which Walser does not have."
DOMAINS = "It configures a JetStream domain, which Walser does not have."
DISABLED = "It needs a server without JetStream. Walser serves JetStream wherever it serves NATS."
SERVER_LIMITS = "It sets a limit in nats-server's configuration file."
MIRRORS = "Walser refuses a stream with a mirror or with sources."
TRANSFORMS = "Walser refuses subject transforms."
REPUBLISH = "Walser refuses `republish`."
FIRST_SEQUENCE = "Walser refuses `first_seq`."
SCHEDULES = "Walser refuses message schedules."
PRIORITY_GROUPS = "Walser refuses priority groups."
SAMPLING = "Walser refuses `sample_freq`."
MILLISECONDS = "It needs a start time one nanosecond after a message. Walser's timestamps have milliseconds."
ERASURE = "Walser refuses to delete a message without `no_erase`, because it does not overwrite the bytes."

IN_BOTH_SUITES = {
    "TestJetStreamErrors/API_error": ACCOUNTS,
    "TestJetStreamTransform": TRANSFORMS,
    "TestKeyValueCrossAccounts": ACCOUNTS,
    "TestKeyValueMirrorCrossDomains": DOMAINS,
    "TestKeyValueMirrorDirectGet": MIRRORS,
    "TestKeyValueRePublish": REPUBLISH,
    "TestObjectStoreMirror": MIRRORS,
    "TestStreamConfigMatches": FIRST_SEQUENCE,
}

EXPECTED = {
    "jetstream": IN_BOTH_SUITES | {
        "TestAccountInfo/jetstream_not_enabled_for_account": ACCOUNTS,
        "TestAccountInfo/jetstream_not_enabled_on_server": DISABLED,
        "TestConsumerConfigMatches": SAMPLING,
        "TestConsumerOverflow": PRIORITY_GROUPS,
        "TestConsumerPinned": PRIORITY_GROUPS,
        "TestConsumerPrioritized": PRIORITY_GROUPS,
        "TestConsumerUnpin": PRIORITY_GROUPS,
        "TestCreateOrUpdateStreamCrossDomains": DOMAINS,
        "TestCreateStreamMirrorCrossDomains": DOMAINS,
        "TestKeyValueReusesSourceConfig": MIRRORS,
        "TestKeyValueWithSources": MIRRORS,
        "TestNewWithAPIPrefix/import_subject_from_another_account": ACCOUNTS,
        "TestNewWithDomain/jetstream_account_with_domain": DOMAINS,
        "TestObjectPutPermissionViolation": ACCOUNTS,
        "TestPromoteMirrorToStream": MIRRORS,
        "TestPublishAsyncWithSchedule": SCHEDULES,
        "TestPublishMsg/publish_3_simple_messages_with_domain_set": DOMAINS,
        "TestPublishMsgAsync/publish_3_simple_messages_with_domain_set": DOMAINS,
        "TestPublishWithScheduleAt": SCHEDULES,
        "TestPublishWithScheduleCron": SCHEDULES,
        "TestPublishWithScheduleEvery": SCHEDULES,
        "TestPublishWithScheduleMissingTarget": SCHEDULES,
        "TestPublishWithScheduleRollup": SCHEDULES,
        "TestPublishWithScheduleSource": SCHEDULES,
        "TestPublishWithScheduleTTL": SCHEDULES,
        "TestPublishWithScheduleTimeZone": SCHEDULES,
        "TestScheduleAtDelivery": SCHEDULES,
        "TestScheduleCronDelivery": SCHEDULES,
        "TestScheduleEveryDelivery": SCHEDULES,
        "TestSecureDeleteMsg": ERASURE,
        "TestStreamInfoAlternates": MIRRORS,
        "TestStreamInfoSourceExternalAndError": MIRRORS,
        "TestStreamSourceWithConsumer": MIRRORS,
    },
    "legacy": IN_BOTH_SUITES | {
        "TestAccountInfo": ACCOUNTS,
        "TestJetStreamCrossAccountMirrorsAndSources": ACCOUNTS,
        "TestJetStreamDomain": DOMAINS,
        "TestJetStreamDomainInPubAck": DOMAINS,
        "TestJetStreamImport": ACCOUNTS,
        "TestJetStreamImportDirectOnly": ACCOUNTS,
        "TestJetStreamManagement": ACCOUNTS,
        "TestJetStreamManagement_SecureDeleteMsg": ERASURE,
        "TestJetStreamNotEnabled": DISABLED,
        "TestJetStreamRePublish": REPUBLISH,
        "TestJetStreamStreamInfoAlternates": MIRRORS,
        "TestJetStreamStreamMirror": MIRRORS,
        "TestJetStreamSubscribe_DeliverPolicy/deliver.starttime": MILLISECONDS,
        "TestJetStreamSyncSubscribeWithMaxAckPending": SERVER_LIMITS,
        "TestJetStream_UnsubscribeDeleteNoPermissions": ACCOUNTS,
        "TestKeyValueSourcing": MIRRORS,
    },
}
