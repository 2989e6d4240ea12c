//! Makes RSA keys, which ring can use but can't make. Not here: any use of a private key.

use num_bigint_dig::{BigUint, ModInverse, RandPrime};
use rcgen::KeyPair;
use yasna::models::ObjectIdentifier;

/// For a modulus of 2,048 bits, the most that many small TLS stacks take.
const PRIME_BITS: usize = 1_024;
const EXPONENT: u32 = 65_537;
const RSA_ENCRYPTION: [u64; 7] = [1, 2, 840, 113_549, 1, 1, 1];

/// Takes some tenths of a second. ring checks that the key is consistent.
pub fn generate() -> Result<KeyPair, rcgen::Error> {
    let fields = std::iter::repeat_with(draw).flatten().next().expect("the iterator is endless");
    let pkcs1 = yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_u8(0);
            fields.iter().for_each(|field| writer.next().write_bigint_bytes(&field.to_bytes_be(), true));
        });
    });
    KeyPair::try_from(yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_u8(0);
            writer.next().write_sequence(|writer| {
                writer.next().write_oid(&ObjectIdentifier::from_slice(&RSA_ENCRYPTION));
                writer.next().write_null();
            });
            writer.next().write_bytes(&pkcs1);
        });
    }))
}

/// The fields of RFC 8017's `RSAPrivateKey`. `None`: the primes don't suit the exponent.
fn draw() -> Option<[BigUint; 8]> {
    let inverse = |value: &BigUint, modulus: &BigUint| value.mod_inverse(modulus)?.to_biguint();
    let [p, q] = [PRIME_BITS; 2].map(|bits| rand::rng().gen_prime(bits));
    let (e, p_1, q_1) = (BigUint::from(EXPONENT), &p - 1u32, &q - 1u32);
    let d = inverse(&e, &(&p_1 * &q_1))?;
    let (d_p, d_q, q_inverse) = (&d % p_1, &d % q_1, inverse(&q, &p)?);
    Some([&p * &q, e, d, p, q, d_p, d_q, q_inverse])
}
