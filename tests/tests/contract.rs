//! The contract of the store, the leases and the record families. Every case runs on five stores: in memory, in memory with
//! refused stored writes, on three simulated brokers, on one real broker, and on three.

use std::process::Command;

mod arms;
mod lease_terms;

/// Lists the cases once, and generates a test for each on every arm.
macro_rules! contract {
    ($($module:ident { $($case:ident)* })*) => {
        /// The listed cases of each file.
        const CASES: &[(&str, &[&str])] = &[$((stringify!($module), &[$(stringify!($case)),*])),*];

        contract!(@arm memory [$($module { $($case)* })*]);
        contract!(@arm refused_though_stored [$($module { $($case)* })*]);
        contract!(@arm simulated [$($module { $($case)* })*]);
        contract!(@arm one_broker [$($module { $($case)* })*]);
        contract!(@arm three_brokers [$($module { $($case)* })*]);
    };
    (@arm $arm:ident [$($module:ident { $($case:ident)* })*]) => {
        mod $arm {
            $(mod $module {
                $(#[test]
                fn $case() {
                    crate::arms::$arm(stringify!($case), |fixture| Box::pin(tests::cases::$module::$case(fixture)));
                })*
            })*
        }
    };
}

contract! {
    stores {
        a_write_meets_its_expectation_or_loses
        a_removal_leaves_a_marker
        a_purge_erases_no_later_revision
        a_listing_is_the_live_keys_of_its_filter
        a_watch_begins_with_a_listing_and_misses_no_change
        a_record_ends_with_the_buckets_age
        a_value_above_the_ceiling_is_refused
        the_brokers_clock_has_reached_what_was_written
    }
    sweeps {
        a_marker_goes_when_it_is_old_enough
        what_lives_is_left_alone
        a_key_that_does_not_decode_is_skipped
        what_is_created_again_meanwhile_stays
        the_count_is_the_brokers
        a_purge_that_fails_stops_no_other
        a_sweep_that_cannot_begin_is_unknown
        a_sweep_out_of_time_tells_what_is_left
        a_pass_that_stops_short_is_swept_as_far_as_it_came
        every_slot_that_keeps_markers_is_swept
        a_swept_bucket_is_listed_without_a_read
        a_sweep_changes_no_answer
    }
    listings {
        a_copy_under_rewrites_has_every_key_and_no_old_value
        a_listing_under_rewrites_is_never_short_and_never_old
        a_class_of_any_size_is_listed_whole
        a_class_of_the_longest_names_is_listed_whole
        every_record_is_listed_and_no_barrier
        an_empty_class_is_an_answer
        a_barrier_proves_as_long_as_its_record_stands
        a_barrier_that_has_aged_away_proves_nothing
        a_barrier_that_moves_meanwhile_is_listed_as_it_was_read_last
        a_renewal_carries_a_listing_of_the_leases
        a_barrier_is_written_whatever_stands_there
    }
    listing_faults {
        a_pass_that_goes_wrong_costs_no_key
        what_a_copy_lacks_is_nobodys_word
        what_comes_back_while_another_is_looked_for_is_told
        a_silent_pass_is_ended_and_the_rest_is_read
        a_pass_whose_records_age_out_is_ended
        a_marker_from_the_past_hides_no_key
        without_a_consumer_a_listing_is_made_of_copies
        without_an_index_there_is_no_listing
        an_index_from_before_the_barrier_is_refused
        a_member_behind_is_asked_again_and_never_believed
        what_is_named_and_not_found_is_asked_again
        a_key_purged_meanwhile_is_asked_about_once_more
        a_removal_from_the_past_hides_no_key
        a_read_behind_the_pass_is_not_believed
        a_listing_ends_at_its_deadline
        an_unanswered_barrier_is_unknown
        an_unknown_listing_of_leases_names_the_class
        a_proved_copy_is_never_from_before_the_barrier
    }
    drains {
        a_large_class_is_listed_again_without_an_index
        what_is_small_or_one_of_many_is_not_drained
        a_large_class_under_rewrites_is_never_short
        a_drain_that_proves_nothing_is_followed_by_what_does
        first_listing_of_a_large_class_needs_no_index
        write_during_a_full_scan_is_read_afterwards
        many_list_a_large_class_at_once
    }
    mirrors {
        repeated_listing_reads_only_the_changes
        expired_records_leave_the_mirror
        tail_with_a_hole_leaves_no_old_value
        old_marker_in_the_mirror_hides_no_key
        quorum_listing_refuses_a_stale_head_and_follows_a_hole_with_a_barrier
        mirror_under_random_faults_lists_what_was_written
        class_that_always_changes_is_listed_without_a_mirror
    }
    absences {
        listing_by_quorum_with_a_cut_off_leader_is_complete_or_unknown
        watch_with_a_cut_off_leader_begins_with_every_pause
    }
    lease_claim {
        fresh_resource_is_granted_and_reads_as_held
        a_free_resource_reads_as_none
        a_peer_is_refused_and_told_by_whom
        the_holders_own_claim_again_keeps_its_epoch
        released_resource_is_granted_with_a_higher_token
        lapsed_resource_is_granted_with_a_higher_token
        a_live_lease_is_never_stolen
        a_duty_may_last_three_hours_and_no_longer
        a_short_lease_ends_at_its_own_deadline
        awkward_names_survive_the_trip
        bad_arguments_are_refused_before_any_write
        claim_replaces_the_stored_meta
        hints_are_kept_until_a_later_record_replaces_them
        claim_expects_no_record_or_what_its_process_saw_last
        a_class_lists_its_live_leases
        thirty_two_claims_at_once_have_one_winner
        sixteen_claims_of_one_owner_share_one_epoch
        no_epoch_is_given_to_two_owners
    }
    lease_delegated {
        any_process_continues_a_tenure
        expired_tenure_is_not_renewed
        bar_stops_a_library_holder_and_keeps_its_deadline
    }
    lease_renew {
        a_renewal_moves_the_deadline_and_nothing_else
        a_renewed_lease_outlives_its_ttl
        a_renewal_can_carry_a_new_status
        a_lapsed_lease_is_lost_to_its_holder
        a_former_holder_touches_nothing
        a_burst_answers_for_every_lease
        what_does_not_decode_is_unknown_and_never_free
        a_removed_lease_reads_as_free
        renewal_through_an_older_handle_keeps_the_newer_terms
        lease_at_its_holders_bound_is_given_back
        lease_after_a_leap_of_the_clock_is_doubtful_until_it_is_renewed
        meta_nested_too_deep_is_refused
    }
    lease_bound {
        binding_raises_the_age_and_keeps_the_lease_ttl
        bound_seat_ends_with_its_presence
        stale_presence_frees_no_seat
        late_renewal_or_close_is_stored_and_never_both
        bind_without_a_reply_keeps_the_short_deadline_and_is_released
        seat_whose_own_writes_fail_stops_before_its_record_ends
        seats_of_a_lost_presence_stay_lost_under_the_next
        release_under_a_live_presence_is_repeated_until_it_is_stored
        conflict_and_new_status_keep_the_seat_bound
        burst_for_the_seats_of_a_dead_node_reads_them_in_one_batch
        many_seats_are_bound_by_their_first_renewal
        process_from_before_the_binding_sees_a_lease_end_at_its_ttl
    }
    lease_many {
        each_of_many_claims_has_its_own_answer
        rivals_for_many_seats_get_each_seat_once
        many_released_seats_are_read_together
        claims_after_a_burst_with_a_timeout_are_not_sent
    }
    lease_tokens {
        claim_stores_its_base_and_every_later_write_its_token
        name_of_a_lease_leaves_no_key_in_epochs
        former_tenure_does_not_renew_the_next_claim_of_its_owner
        claim_over_a_removal_marker_opens_the_base_again
        record_with_a_token_above_the_base_forces_a_higher_base
        no_token_reaches_two_to_the_53
        rollback_stores_at_least_the_token_that_it_replaces
        base_of_a_later_protocol_is_a_final_error
        missing_base_is_a_final_error_until_a_new_handle_creates_it
    }
    opening {
        the_first_nodes_ttl_is_in_force
        the_ttl_in_force_can_be_asked_for
        a_bucket_short_of_copies_is_refused
        the_duties_age_is_only_raised
        an_impossible_retention_is_refused_before_anything_is_asked
        every_bucket_of_the_table_is_opened_and_adopted
        every_bucket_short_of_copies_is_named
        many_nodes_open_at_once
    }
    coordination {
        acquired_lease_renews_itself_until_it_is_released
        many_acquired_leases_renew_themselves_and_keep_their_places
        many_leases_under_a_presence_must_be_seats
        dropped_call_for_many_leases_releases_those_it_got
        wait_for_a_free_lock_takes_one_write
        dropped_lease_is_released
        second_task_of_a_process_is_refused
        lost_resolves_in_time_when_the_store_is_silent
        watch_answers_when_the_holders_change
        broadcast_reaches_every_node_that_listens
        lease_after_a_leap_of_the_clock_is_renewed_at_once
        recent_names_repeat_the_last_read_of_their_class_for_a_time
        looping_waiters_take_turns
    }
    lease_faults {
        a_store_that_cannot_be_asked_is_unknown_in_every_verb
        an_unanswered_renewal_may_still_land
        a_claim_without_an_answer_gives_the_resource_back
        an_abandoned_claim_leaves_the_next_one_granted
        a_stale_read_loses_no_lease
        a_listing_from_the_past_leaves_nobody_out
        one_lost_reply_is_not_a_lost_lease
        no_fault_breaks_the_fence
        one_expectation_is_met_once
        a_give_back_is_not_settled_by_the_past
        a_lost_race_is_not_told_from_the_past
        claim_that_loses_many_races_for_a_free_lease_gets_a_definite_answer
        an_unknown_after_a_doubtful_refusal_may_still_land
        a_give_back_touches_no_other_owners_lease
        a_give_back_spares_what_a_sibling_was_granted
        short_seat_is_judged_by_its_own_streams_clock
        release_refused_after_a_peer_claimed_is_a_release
    }
    pauses {
        a_pause_is_created_once
        a_resume_lifts_the_pause_that_was_seen
        a_resume_of_nothing_says_so
        of_many_at_once_one_pauses_and_one_resumes
        handles_are_kept_to_the_byte_or_refused
        an_unreadable_row_is_unknown_until_it_is_corrected
        a_follow_begins_with_every_pause_and_misses_no_change
        nothing_older_than_the_answer_is_told
        a_follow_of_a_short_pass_begins_with_every_pause
        a_follow_that_ended_begins_again_with_everything
        without_an_answer_nothing_is_said_of_a_pause
        the_past_resumes_nothing
        a_purge_is_told_to_nobody
        pause_without_a_name_is_refused
    }
    config {
        an_activation_moves_the_pointer_and_brings_its_body
        an_activation_is_judged_before_anything_is_asked
        a_body_too_large_is_refused_and_disturbs_nobody
        an_expectation_fails_against_another_pointer_only
        identical_bytes_again_are_a_new_epoch
        every_activation_is_later_than_the_one_it_replaces
        of_many_first_activations_one_is_and_its_body_stands
        of_many_at_once_each_has_an_epoch_of_its_own
        a_pointer_is_never_read_without_its_body
        an_activation_without_an_answer_may_land_and_has_its_body
        a_late_pointer_has_its_body_or_does_not_land
        what_is_not_erased_is_left_to_the_next
        the_past_moves_no_pointer
        an_unreadable_pointer_is_unknown_and_stays
        current_revision_under_faults_is_its_activators_and_has_a_body
    }
    config_kept {
        copy_of_a_later_epoch_stays
        copies_outlive_activations
        trial_ages_until_it_ends
        trial_of_one_revision_leaves_the_others
        resealed_bodies_keep_their_epoch
    }
    status {
        the_fleet_is_told_freshest_first
        many_report_at_once
        a_long_error_is_cut_by_the_store
        node_ids_are_kept_to_the_byte_or_refused
        an_unreadable_report_is_left_out
        the_past_leaves_no_report_out
        without_an_answer_nothing_is_said_of_the_fleet
        a_node_that_stops_reporting_vanishes
    }
    channels {
        a_channel_is_opened_once
        a_second_close_keeps_the_first_instant
        messages_are_counted_while_it_is_open
        channels_are_listed_by_id
        an_idle_channel_is_told_by_the_brokers_clock
        what_is_closed_and_old_is_purged
        an_earlier_channel_of_the_same_id_decides_nothing
        of_many_at_once_one_opens_and_one_closes
        a_channel_is_purged_once
        an_unreadable_channel_is_unknown
        a_bad_channel_is_refused_before_anything_is_asked
        without_an_answer_nothing_is_said_of_a_channel
        a_purge_without_an_answer_stops_no_other
        the_past_closes_nothing
        a_channel_that_stood_is_not_absent_on_a_word
        idle_channel_used_since_its_listing_stays_open
        open_channels_are_listed_without_a_read_for_each_closed_one
        chains_share_the_bucket_and_no_listing
    }
    sandbox_runs {
        a_run_is_created_once
        a_runs_bytes_come_back_as_they_are
        every_change_of_a_run_is_conditional
        a_version_from_nowhere_is_unknown_and_touches_nothing
        runs_are_listed_by_turn
        of_many_changes_of_a_run_one_happens
        a_bad_run_is_refused_before_anything_is_asked
        without_an_answer_nothing_is_said_of_a_run
        the_past_changes_no_run
    }
    secrets {
        the_last_secret_set_stands
        a_delete_says_whether_the_secret_was_there
        an_unreadable_secret_fails_the_listing_and_is_not_shown
        a_bad_name_is_refused_unseen
        no_value_is_shown_by_anything
        without_an_answer_nothing_is_said_of_a_secret
        secret_written_late_leaves_the_newer_one
        secret_listing_after_a_rotation_has_the_new_value
    }
    integrations {
        the_last_state_of_a_surface_stands
        a_surface_is_forgotten_once
        of_many_who_forget_a_surface_one_has
        what_is_written_meanwhile_is_forgotten_too
        a_bad_surface_is_refused_before_anything_is_asked
        without_an_answer_nothing_is_said_of_a_surface
        integration_written_late_leaves_the_newer_one
        integration_update_leaves_a_request_made_since
    }
    mailboxes {
        a_mailbox_is_recorded_once
        every_change_of_a_mailbox_is_conditional
        a_returning_seat_and_the_sweep_do_not_both_win
        of_many_changes_of_a_mailbox_one_happens
        mailboxes_are_listed_by_handle
        an_unreadable_mailbox_is_unknown
        a_bad_mailbox_is_refused_before_anything_is_asked
        without_an_answer_nothing_is_said_of_a_mailbox
        the_past_retires_nothing
    }
    inbox {
        deliveries_wait_once_and_in_one_order
        delivery_without_an_answer_is_sent_again
        delivery_is_removed_at_its_revision
        turns_are_counted_across_holders
        dead_letter_is_stored_once_and_replayed
        replay_during_a_give_up_keeps_the_delivery
        inbox_of_one_seat_is_cleared
        webhooks_wait_apart_from_deliveries
        bad_delivery_is_refused_before_anything_is_asked
    }
    journal {
        head_has_one_writer_for_each_revision
        entry_is_created_once_and_removed_with_its_turn
        dead_letter_takes_its_turn_into_its_replay
        outcome_is_written_once_and_counts_as_worked
        long_inbox_is_read_in_order_and_within_its_bytes
        ids_are_complete_after_a_scan_that_stops
    }
    fires {
        a_fire_is_claimed_once
        of_many_who_claim_a_fire_one_fires
        a_fire_without_a_name_is_refused
        an_unanswered_fire_is_not_fired
        a_fire_that_cannot_be_read_is_taken
    }
    rebases {
        a_rebase_is_recorded_once_and_inherited
        a_rebase_is_replaced_at_its_version
        of_many_attempts_one_records_its_instant
        a_rebase_of_nothing_is_refused
        without_an_answer_nothing_is_said_of_a_rebase
        a_rebase_that_cannot_be_read_is_unknown
    }
    custody {
        a_batch_has_one_keeper
        of_many_who_claim_a_batch_all_are_told_one_keeper
        custody_of_nothing_is_refused
        without_an_answer_nobody_is_told_a_keeper
        a_keeper_that_cannot_be_read_is_unknown
    }
    follows {
        a_thread_is_followed_until_it_is_not
        a_follow_restarts_its_age
        of_many_who_unfollow_one_removes_it
        a_follow_beside_an_unfollow_loses_neither
        an_incomplete_thread_is_refused_and_not_followed
        without_an_answer_nothing_is_said_of_a_follow
        the_past_unfollows_nothing
        a_follow_that_cannot_be_read_is_one
        follow_written_late_leaves_an_unfollow
    }
    objects {
        the_first_backend_is_the_one
        of_many_that_boot_all_agree_on_one_backend
        the_newest_collection_is_told
        a_backend_without_a_name_is_refused
        without_an_answer_nobody_agrees_on_a_backend
        a_backend_that_cannot_be_read_is_unknown
    }
    positions {
        a_listing_of_positions_is_of_one_class
        a_node_stands_where_it_recorded
        a_hold_stands_until_it_is_released
        of_each_owner_one_backup_stands
        a_floor_does_not_contradict_itself
        an_operation_is_open_until_it_is_closed
        of_many_at_one_operation_one_is_heard
        an_admission_is_forgotten_by_its_own_run
        a_run_that_was_admitted_anew_is_forgotten
        of_many_runs_one_is_admitted_and_forgotten_once
        an_acknowledgement_is_for_one_operation
        a_position_that_cannot_be_read_fails_its_class
        a_position_without_a_name_is_refused
        names_of_positions_are_kept_to_the_byte
        without_an_answer_nothing_is_said_of_a_position
        removed_row_leaves_a_marker_and_can_be_created_again
        eviction_stands_until_the_node_is_readmitted
    }
    rate {
        a_window_lets_through_its_limit
        the_next_window_begins_anew
        takes_at_once_never_exceed_the_limit
        a_valve_of_nothing_is_closed
        what_no_valve_can_count_is_refused
        a_valve_without_an_answer_is_closed
        an_unreadable_count_is_unknown
        the_past_lets_nothing_through
        a_counted_window_ages_away
    }
    delivery_claims {
        a_delivery_is_first_once
        a_claim_lapses_at_its_own_deadline
        a_claim_without_a_readable_deadline_is_taken_over
        of_many_attempts_one_is_first
        a_thousand_deliveries_to_two_nodes_are_handled_once_each
        a_release_gives_back_ones_own
        a_late_release_takes_nothing_from_the_next
        a_claim_lasts_no_longer_than_the_age_in_force
        what_names_no_delivery_is_refused
        a_claim_without_an_answer_suppresses_nothing
        the_past_frees_no_delivery
        body_without_an_id_is_a_retry_only_of_the_newest
    }
    ledger {
        a_trigger_is_recorded_once
        a_trigger_is_its_scopes_own
        many_keys_are_one_answer
        of_many_who_record_one_is_first
        what_names_no_trigger_is_refused
        one_failed_read_fails_the_whole_answer
        an_unreadable_record_is_unknown_and_stays
        a_record_without_an_answer_may_stand
    }
    reservations {
        exactly_the_reservations_that_fit_are_held
    }
    charges {
        one_attempt_has_an_id
        charge_without_a_seat_is_judged_on_the_company
    }
    cooldowns {
        the_later_instant_stays
        a_credential_cools_under_its_entry
        of_many_instants_the_latest_stays
        what_says_nothing_is_left_out
        without_an_answer_every_cooldown_holds
        a_word_is_told_to_the_end_and_in_time
        the_past_shortens_no_cooldown
    }
    company {
        company_charged_by_many_nodes_is_judged_in_sequence
        company_charge_outlives_the_node_that_counts
        company_write_applied_late_counts_no_charge_twice
    }
    budgets {
        a_refused_charge_is_counted_on_both
        what_has_no_ceiling_is_counted
        the_refusal_that_ends_last_is_named
        windows_roll_once_and_never_back
        a_post_charge_is_never_refused
        a_refusal_without_a_charge_counts_nothing
        every_scope_is_listed_as_it_stands
        bad_handles_are_charged_nothing
        what_cannot_be_read_is_unknown_and_never_reset
        many_nodes_charge_one_company_to_the_token
        charges_that_wait_are_counted_together
        a_seat_that_cannot_be_written_is_named_with_its_share
        a_lost_answer_costs_no_charge
        no_fault_counts_a_charge_twice
        an_abandoned_charge_is_counted_on_both_or_on_neither
        has_room_sees_the_charge_of_another_process_and_writes_nothing
    }
    size_limits {
        where_even_a_marker_is_too_large_nothing_is_said
        what_is_too_large_is_refused_by_record_size_and_limit
        a_value_at_the_limit_is_whole
        the_largest_value_that_nobody_can_read_is_by_its_familys_rule
        names_of_one_segment_are_kept_to_the_byte
    }
    histories {
        history_of_an_earlier_holder_does_not_replace_a_newer_one
        unread_history_is_unknown
        conversations_are_listed_by_pages_and_erased_at_all_seats
        conversations_above_their_limit_leave_by_their_last_use
    }
    keys {
        second_first_key_finds_the_stored_one
        unread_keys_are_unknown
    }
    brakes {
        process_that_ended_is_counted_once
        unread_brake_lets_a_seat_start
    }
    changes {
        journal_replaces_the_earlier_one_of_its_node
        unread_journals_are_unknown
    }
}

/// Every case in the sources runs on every arm.
#[test]
fn no_case_is_skipped_on_any_arm() {
    let sources = [
        ("stores", include_str!("../src/cases/stores.rs")),
        ("sweeps", include_str!("../src/cases/sweeps.rs")),
        ("listings", include_str!("../src/cases/listings.rs")),
        ("listing_faults", include_str!("../src/cases/listing_faults.rs")),
        ("drains", include_str!("../src/cases/drains.rs")),
        ("mirrors", include_str!("../src/cases/mirrors.rs")),
        ("absences", include_str!("../src/cases/absences.rs")),
        ("lease_claim", include_str!("../src/cases/lease_claim.rs")),
        ("lease_delegated", include_str!("../src/cases/lease_delegated.rs")),
        ("lease_renew", include_str!("../src/cases/lease_renew.rs")),
        ("lease_bound", include_str!("../src/cases/lease_bound.rs")),
        ("lease_many", include_str!("../src/cases/lease_many.rs")),
        ("lease_tokens", include_str!("../src/cases/lease_tokens.rs")),
        ("opening", include_str!("../src/cases/opening.rs")),
        ("coordination", include_str!("../src/cases/coordination.rs")),
        ("lease_faults", include_str!("../src/cases/lease_faults.rs")),
        ("pauses", include_str!("../src/cases/pauses.rs")),
        ("config", include_str!("../src/cases/config.rs")),
        ("config_kept", include_str!("../src/cases/config_kept.rs")),
        ("status", include_str!("../src/cases/status.rs")),
        ("channels", include_str!("../src/cases/channels.rs")),
        ("sandbox_runs", include_str!("../src/cases/sandbox_runs.rs")),
        ("secrets", include_str!("../src/cases/secrets.rs")),
        ("integrations", include_str!("../src/cases/integrations.rs")),
        ("mailboxes", include_str!("../src/cases/mailboxes.rs")),
        ("inbox", include_str!("../src/cases/inbox.rs")),
        ("journal", include_str!("../src/cases/journal.rs")),
        ("fires", include_str!("../src/cases/fires.rs")),
        ("rebases", include_str!("../src/cases/rebases.rs")),
        ("custody", include_str!("../src/cases/custody.rs")),
        ("follows", include_str!("../src/cases/follows.rs")),
        ("objects", include_str!("../src/cases/objects.rs")),
        ("positions", include_str!("../src/cases/positions.rs")),
        ("rate", include_str!("../src/cases/rate.rs")),
        ("delivery_claims", include_str!("../src/cases/delivery_claims.rs")),
        ("ledger", include_str!("../src/cases/ledger.rs")),
        ("reservations", include_str!("../src/cases/reservations.rs")),
        ("charges", include_str!("../src/cases/charges.rs")),
        ("cooldowns", include_str!("../src/cases/cooldowns.rs")),
        ("company", include_str!("../src/cases/company.rs")),
        ("budgets", include_str!("../src/cases/budgets.rs")),
        ("size_limits", include_str!("../src/cases/size_limits.rs")),
        ("histories", include_str!("../src/cases/histories.rs")),
        ("keys", include_str!("../src/cases/keys.rs")),
        ("brakes", include_str!("../src/cases/brakes.rs")),
        ("changes", include_str!("../src/cases/changes.rs")),
    ];
    let listed = Command::new(std::env::current_exe().unwrap()).args(["--list", "--format=terse"]).output().unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    let mut cases = 0;
    for (module, source) in sources {
        let written: Vec<&str> = source
            .lines()
            .filter_map(|line| line.strip_prefix("pub async fn "))
            .filter_map(|rest| rest.split(['<', '(']).next())
            .collect();
        let (_, run) = CASES.iter().find(|(name, _)| *name == module).expect("the file is listed");
        assert_eq!(written, *run, "the cases of {module}.rs");
        for arm in ["memory", "refused_though_stored", "simulated", "one_broker", "three_brokers"] {
            for case in &written {
                let name = format!("{arm}::{module}::{case}: test");
                assert!(listed.lines().any(|line| line == name), "{name}");
                cases += 1;
            }
        }
    }
    let run: usize = CASES.iter().map(|(_, cases)| cases.len()).sum();
    assert_eq!(cases, 5 * run, "arms times cases");
}
