//! Interns the words of topic patterns. A word is kept while a pattern uses it. Hot path.

use crate::slab::Slab;
use foldhash::HashMap;
use smallvec::SmallVec;

/// The word separator.
const SEPARATOR: u8 = b'.';

/// Splits a key into words. An empty key has none; `a.` has two, the second one empty.
// rabbitmq: topic exchange, split_topic_key
pub(crate) fn split(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let skip = usize::from(key.is_empty());
    key.split(|&byte| byte == SEPARATOR).skip(skip)
}

/// A reference-counted map from words to numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Words {
    numbers: HashMap<Text, u32>,
    words: Slab<Word>,
}

/// The bytes of a word. Most words are short and are stored inline.
type Text = SmallVec<[u8; 16]>;

#[derive(Clone, Debug)]
struct Word {
    text: Text,
    uses: u32,
}

impl Words {
    /// Returns the number of a word, if a pattern uses it.
    #[inline]
    pub(super) fn number(&self, word: &[u8]) -> Option<u32> {
        self.numbers.get(word).copied()
    }

    /// Returns the word with this number, which a pattern uses.
    pub(super) fn text(&self, number: u32) -> &[u8] {
        let Some(word) = self.words.get(number) else {
            unreachable!("word {number} is not in use")
        };
        &word.text
    }

    /// Adds a reference to a word and returns its number.
    pub(super) fn take(&mut self, text: &[u8]) -> u32 {
        if let Some(number) = self.number(text)
            && let Some(word) = self.words.get_mut(number)
        {
            word.uses += 1;
            return number;
        }
        let text = Text::from_slice(text);
        let number = self.words.insert(Word { text: text.clone(), uses: 1 });
        self.numbers.insert(text, number);
        number
    }

    /// Releases a reference to a word, and removes the word with its last reference.
    pub(super) fn release(&mut self, number: u32) {
        let Some(word) = self.words.get_mut(number) else { return };
        word.uses -= 1;
        if word.uses == 0
            && let Some(word) = self.words.remove(number)
        {
            self.numbers.remove(&*word.text);
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }
}
