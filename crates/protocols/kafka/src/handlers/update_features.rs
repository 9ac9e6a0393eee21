//! UpdateFeatures (57), versions 0 to 2: raises or lowers feature levels (KIP-584).
//!
//! All updates of a request are made, or none. No downgrade loses stored state, so a safe one and
//! an unsafe one are the same.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use broker::admin::{ExecutionMode, UpdateFeatures};
use broker::{Broker, Downgrade, Feature};
use wire::ErrorCode;
use wire::messages::update_features::{
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Upgrade types.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

/// Updates the levels of all requested features, or of none. Only a successful response lists them.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: UpdateFeaturesRequest,
) -> Reply {
    let broker = server.broker.clone();
    Reply::later(async move {
        let outcome = update_features(&broker, &context, &request).await;
        let updated = if outcome.is_ok() {
            request.feature_updates
        } else {
            Vec::new()
        };
        let results = updated
            .into_iter()
            .map(|update| UpdatableFeatureResult {
                feature: update.feature,
                error_code: 0,
                error_message: None,
            })
            .collect();

        let (error_code, error_message) = ApiError::response_fields(outcome);
        context.encode_response(&UpdateFeaturesResponse {
            error_code,
            error_message,
            results,
            ..Default::default()
        })
    })
}

/// Validates all feature updates, then applies those that change a level, unless the request only
/// validates.
async fn update_features(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
) -> Result<(), ApiError> {
    let image = broker.image();
    let mut seen = HashSet::new();
    let mut levels = BTreeMap::new();
    for update in &request.feature_updates {
        let name = &*update.feature;
        let level = update.max_version_level;
        let validation = match update.upgrade_type {
            _ if !seen.insert(name) => Err("The request names it twice.".to_owned()),
            UPGRADE if !update.allow_downgrade => {
                Feature::check_update(&image, name, level, Downgrade::Rejected)
            }
            // No downgrade loses stored state in Walser, so both kinds are the same.
            UPGRADE | SAFE_DOWNGRADE | UNSAFE_DOWNGRADE => {
                Feature::check_update(&image, name, level, Downgrade::Allowed)
            }
            other => Err(format!("There is no upgrade type {other}.")),
        };

        let changes_level = validation.map_err(|reason| {
            let message = format!("Nothing was updated: {name:.100} cannot be {level}. {reason}");
            ApiError::new(ErrorCode::InvalidUpdateVersion, message)
        })?;
        if changes_level {
            levels.insert(name.to_owned(), level);
        }
    }

    let mode = ExecutionMode::from_dry_run_flag(request.validate_only);
    context
        .execute_one_admin(broker, UpdateFeatures(levels), mode)
        .await
        .map_err(|error| ApiError::from_error(&error))
}
