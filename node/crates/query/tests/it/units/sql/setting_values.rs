//! The settings that an application defines.

use alluvium_sql::settings::values::{CHANGED_MAX, SETTING_BYTES_MAX, SettingValues, too_many};

#[test]
fn an_application_defines_a_bounded_number_of_settings() {
    let mut values = SettingValues::default();
    assert!(values.set("datafusion.runtime.memory_limit", "1T").is_err());
    assert!(values.set("tenant", "1").is_err());
    assert!(values.set("app.long", &"x".repeat(SETTING_BYTES_MAX)).is_err());
    (0..CHANGED_MAX).for_each(|number| values.set(&format!("App.n{number}"), "1").unwrap());
    assert_eq!(values.set("app.more", "1"), Err(too_many()));
    values.set("app.n0", "2").unwrap();
    assert_eq!(values.get("APP.N0"), Some("2"));
}
