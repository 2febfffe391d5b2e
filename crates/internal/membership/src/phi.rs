//! Computes the suspicion level φ of a late heartbeat, and the inverse function.

use std::f64::consts::LN_10;

// A cubic in the logit approximates the normal distribution to 0.0002 (Page, "Approximations to the
// cumulative normal function and its inverse", 1977), and has an inverse in closed form.
const LINEAR: f64 = 1.5976;
const CUBIC: f64 = 0.070_566;

/// The φ of a heartbeat that is `deviations` standard deviations later than the mean: −log₁₀ of the
/// probability that it arrives even later (Hayashibara et al. 2004, §4.3).
pub(crate) fn phi(deviations: f64) -> f64 {
    let logit = deviations * (LINEAR + CUBIC * deviations * deviations);
    // ln(1 + eˣ), which is x where eˣ would overflow.
    let softplus = if logit > 30.0 { logit } else { logit.exp().ln_1p() };
    softplus / LN_10
}

/// The number of deviations at which [`phi`] is `phi`, which must be above zero and at most 100.
pub(crate) fn deviations(phi: f64) -> f64 {
    let logit = (phi * LN_10).exp_m1().ln();
    // The one real root of y³ + p·y = q (Cardano); p is positive.
    let p = LINEAR / CUBIC;
    let q = logit / CUBIC;
    let root = (q * q / 4.0 + p * p * p / 27.0).sqrt();
    (q / 2.0 + root).cbrt() + (q / 2.0 - root).cbrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phi_is_the_tail_of_the_normal_distribution() {
        // Tails: 0.5 at the mean, 0.158655 one deviation later, 0.001350 three later.
        for (deviations, tail) in [(0.0, 0.5_f64), (1.0, 0.158_655), (3.0, 0.001_350)] {
            let expected = -tail.log10();
            assert!((phi(deviations) - expected).abs() < 0.05, "{deviations}: {}", phi(deviations));
        }
        assert!(phi(-10.0) < 1e-9);
    }

    #[test]
    fn deviations_inverts_phi() {
        for tenth in 1..=1_000 {
            let wanted = f64::from(tenth) / 10.0;
            let reached = phi(deviations(wanted));
            assert!((reached - wanted).abs() < 1e-6, "{wanted}: {reached}");
        }
    }
}
